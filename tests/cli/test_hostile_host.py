"""A compromised host cannot abort the survey of other hosts or exhaust memory with its responses."""

import os
import resource
import subprocess
import sys
from pathlib import Path

import pytest

from tests import unprivileged

from .process import argv

pytestmark = pytest.mark.slow

MEMORY_LIMIT = 2 << 30
"""Address space for requorum, in bytes; a survey takes less than a quarter of it."""

SSH = f"""#!{sys.executable}
import json, os, subprocess, sys, time
if "evil" not in sys.argv:
    os.execvp("sh", ["sh", "-c", sys.argv[-1]])
def say(text):
    try:
        sys.stdout.write(text); sys.stdout.flush()
    except BrokenPipeError:
        os._exit(1)
for line in sys.stdin.buffer:
    if line == b"#requorum\\n":
        break
say("noise\\n#requorum\\n")
sys.stdin.buffer.read(int(sys.stdin.buffer.readline()))
say('{{"hello": [3, 11, 0], "pid": 1}}\\n')
mode = os.environ["EVIL"]
for line in sys.stdin.buffer:
    number = json.loads(line)["id"]
    if mode == "endless":
        while True:
            say("x" * 1000000)
    answer = {{
        "deep": '{{"id": %d, "ok": ' + '{{"tuple": [' * 5000 + "]}}" * 5000 + "}}",
        "deeper": "[" * 100000,
        "many": '{{"id": %d, "ok": {{"tuple": [' + "[]," * 20000000 + "[]]}}}}",
        "wrong items": '{{"id": %d, "ok": [{{}}, [], null]}}',
        "other type": '{{"id": %d, "ok": 5}}',
        "another class": '{{"id": %d, "ok": {{"class": "requorum.hosts.ssh.address:Address", "fields": {{"host": "x"}}}}}}',
        "no class": '{{"id": %d, "ok": {{"class": "requorum.cli.main:cli", "fields": {{}}}}}}',
        "a file": '{{"id": %d, "error": {{"file": ["/x", "\\\\u001b[2Jdamaged"]}}}}',
        "half an error": '{{"id": %d, "error": {{"os": ["x"]}}}}',
        "a program": '{{"id": %d, "error": {{"program": ["last_line", ["x"], "y", "z"]}}}}',
        "no object": '[%d]',
    }}[mode]
    say(answer.replace("%d", str(number)) + "\\n")
"""

MODES = ("endless", "deep", "deeper", "many", "wrong items", "other type", "another class", "no class")
ERRORS = ("a file", "half an error", "a program", "no object")


@pytest.mark.parametrize("mode", [*MODES, *ERRORS])
def test_malformed_response_is_reported_and_the_survey_continues(tmp_path: Path, mode: str) -> None:
    ssh = tmp_path / "ssh"
    ssh.write_text(SSH)
    ssh.chmod(0o755)
    unprivileged.write_sudo(tmp_path)
    result = subprocess.run(
        argv("survey", "--hosts", "evil,good"),
        env={**os.environ, "PATH": f"{tmp_path}:{os.environ['PATH']}", "EVIL": mode, "NO_COLOR": "1"},
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
        preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_AS, (MEMORY_LIMIT, MEMORY_LIMIT)),
    )
    assert result.returncode != 70, result.stderr
    assert "Traceback" not in result.stderr
    assert "\x1b" not in result.stdout + result.stderr
    assert "evil" in result.stdout + result.stderr
    assert "good" in result.stdout
