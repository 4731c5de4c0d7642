"""A member host that was taken over answers what it likes: the survey of the others goes on, in bounded memory."""

import os
import resource
import subprocess
import sys
from pathlib import Path

import pytest

from tests import unprivileged

from .process import argv

pytestmark = pytest.mark.slow

MEMORY = 2 << 30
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
def test_a_host_that_answers_anything(tmp_path: Path, mode: str) -> None:
    """It is told which host makes no sense; what it says neither ends the survey nor fills the memory."""
    ssh = tmp_path / "ssh"
    ssh.write_text(SSH)
    ssh.chmod(0o755)
    unprivileged.write_sudo(tmp_path)
    done = subprocess.run(
        argv("survey", "--hosts", "evil,good"),
        env={**os.environ, "PATH": f"{tmp_path}:{os.environ['PATH']}", "EVIL": mode, "NO_COLOR": "1"},
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
        preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_AS, (MEMORY, MEMORY)),
    )
    assert done.returncode != 70, done.stderr
    assert "Traceback" not in done.stderr
    assert "\x1b" not in done.stdout + done.stderr
    assert "evil" in done.stdout + done.stderr
    assert "good" in done.stdout
