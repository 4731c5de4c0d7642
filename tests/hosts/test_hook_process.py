"""A hook behaves alike on this machine, on a host with Python, and on a host without."""

from functools import partial
from pathlib import Path

import pytest

from requorum.hosts import hook_process
from requorum.hosts.connection import LocalConnection
from requorum.hosts.hook_process import HookExit
from tests.cli.process import wait_until
from tests.helpers.stand_in_host import StandInHost

STUBBORN_CHILD = '(trap "" TERM; exec sleep 600) & echo $! > "$0.new"; mv "$0.new" "$0"; echo started; '


@pytest.fixture(params=["local", "python", "shell"])
def run(request, tmp_path):
    """``run(argv, seconds, interrupted)`` runs a hook in one of the three ways."""
    env = {"FACT": "it's $HOME"}

    def call(argv, seconds=60, interrupted=lambda: False):
        if request.param == "local":
            return hook_process.run_locally(argv, env, str(tmp_path), seconds, interrupted)
        return hook_process.run_on_host(host, argv, env, seconds, interrupted)

    host = StandInHost(tmp_path / "host").shell if request.param == "shell" else LocalConnection()
    return call


def is_gone(pid_file):
    try:
        return ") Z " in Path(f"/proc/{pid_file.read_text().strip()}/stat").read_text()
    except (FileNotFoundError, ProcessLookupError):
        return True


def test_arguments_environment_output_and_status(run):
    script = 'cat; printf "%s|" "$@" "$FACT" "$REQUORUM_SESSION"; echo error >&2; exit 124'
    result = run(["sh", "-c", script, "sh", "a b", "", "$(x);\n*"])
    assert result == HookExit(how="exited", status=124, output="a b||$(x);\n*|it's $HOME||error\n")


def test_only_the_end_of_the_output_is_kept(run):
    result = run(["sh", "-c", "yes | head -c 3000000; echo end"])
    assert (result.status, result.output[-4:]) == (0, "end\n")
    assert len(result.output) <= hook_process.MAX_OUTPUT


def test_a_timeout_ends_the_whole_process_group(run, tmp_path):
    result = run(["sh", "-c", STUBBORN_CHILD + "wait", str(tmp_path / "pid")], seconds=1)
    assert (result.how, result.status) == ("timed-out", None)
    wait_until(partial(is_gone, tmp_path / "pid"), "the child is killed")


def test_a_child_does_not_outlive_its_hook(run, tmp_path):
    result = run(["sh", "-c", STUBBORN_CHILD, str(tmp_path / "pid")])
    assert result == HookExit(how="exited", status=0, output="started\n")
    wait_until(partial(is_gone, tmp_path / "pid"), "the child is killed")


def test_an_interruption_ends_the_hook(run, tmp_path):
    argv = ["sh", "-c", STUBBORN_CHILD + "wait", str(tmp_path / "pid")]
    assert run(argv, interrupted=(tmp_path / "pid").exists).how == "interrupted"
    wait_until(partial(is_gone, tmp_path / "pid"), "the child is killed")
