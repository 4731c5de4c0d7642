"""The shell scripts load from the package and from the bundle, and match the code that uses them."""

import inspect
import re
import subprocess
import sys
from pathlib import Path

import pytest

from requorum.base.shell import shell_scripts
from requorum.hosts.rpc import bundle
from requorum.hosts.shell.connection import SHELL_FALLBACKS
from requorum.hosts.system import processes
from tests.helpers.stand_in_host import StandInHost

ROOT = Path(shell_scripts.__file__).parents[2]
SCRIPTS = {str(path.relative_to(ROOT)) for path in ROOT.rglob("*.sh")}


def test_every_script_is_used_and_every_used_script_exists():
    source = "".join(path.read_text() for pattern in ("*.py", "*.sh") for path in ROOT.rglob(pattern))
    fallbacks = re.findall(r'\b_script\("(\w+)"\)', (ROOT / "hosts/shell/connection.py").read_text())
    used = {*re.findall(r"[\w/]+/scripts/\w+\.sh", source), *(f"hosts/shell/scripts/{name}.sh" for name in fallbacks)}
    assert used == SCRIPTS


def test_loaded_scripts_are_valid_and_self_contained():
    for path in SCRIPTS:
        script = shell_scripts.load(path)
        assert "/scripts/" not in script, path
        subprocess.run(["sh", "-n", "-c", script], check=True)


def test_a_missing_script_does_not_look_like_a_missing_host_file():
    with pytest.raises(ImportError):
        shell_scripts.load("hosts/scripts/missing.sh")


def test_a_host_loads_scripts_from_the_bundle(tmp_path):
    archive, path = tmp_path / "bundle.zip", "hosts/scripts/run_hook.sh"
    archive.write_bytes(bundle.archive_bytes())
    code = "import sys; sys.path.insert(0, sys.argv[1]); from requorum.base.shell.shell_scripts import load; "
    code += "print(load(sys.argv[2]))"
    output = subprocess.check_output([sys.executable, "-I", "-S", "-c", code, archive, path], text=True)
    assert output == shell_scripts.load(path) + "\n"


def test_fallbacks_accept_the_keyword_only_arguments_of_their_functions():
    for function, fallback in SHELL_FALLBACKS.items():
        keywords = inspect.getfullargspec(inspect.unwrap(function)).kwonlyargs
        inspect.signature(fallback).bind_partial(**dict.fromkeys(keywords))


def test_the_process_list_keeps_newlines_in_arguments(tmp_path):
    host = StandInHost(tmp_path)
    argv = ("sh", "-c", "echo; read line", "first\n2nd")
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        child.stdout.readline()
        host.pids = [child.pid]
        assert [command.words for command in host.shell.call(processes.list_processes)] == [argv]
