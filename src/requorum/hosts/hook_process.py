"""Run a hook in its own process group, locally or on a host, and kill the whole group when the hook exits.

A host needs only a POSIX shell and coreutils, so hooks behave the same with and without Python.
"""

import contextlib
import os
import secrets
import select
import signal
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Literal

from requorum.base.errors import RequorumError
from requorum.base.shell import shell_scripts
from requorum.hosts import trace
from requorum.hosts.connection import Connection
from requorum.hosts.credentials import mask_passwords
from requorum.hosts.parallel import Task
from requorum.hosts.system import commands

MAX_OUTPUT = 1 << 16
"""The maximum number of bytes kept from the end of a hook's output."""
GRACE_SECONDS = 5
"""The time between SIGTERM and SIGKILL."""
_POLL_SECONDS = 0.05
_TIMEOUT_STATUSES = (124, 128 + signal.SIGKILL)


@dataclass(frozen=True, slots=True, kw_only=True)
class HookExit:
    """The outcome of a hook process.

    - ``status``: the exit status if the hook exited, or 128 + N if signal N killed it.
    - ``output``: the end of the hook's output, which may contain secrets.
    """

    how: Literal["exited", "timed-out", "interrupted"]
    status: int | None = None
    output: str = ""


def run_locally(
    argv: Sequence[str],
    env: Mapping[str, str],
    cwd: str,
    seconds: float,
    interrupted: Callable[[], bool],
    *,
    log: bool = True,
) -> HookExit:
    """Run a hook on this machine with the operator's environment plus ``env``. Raises OSError if it cannot start."""
    if log:
        trace.log_command("this machine", argv)
    child = subprocess.Popen(
        argv,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        env={**os.environ, **env},
        cwd=cwd,
        start_new_session=True,
        preexec_fn=commands.die_with_parent,
    )
    assert child.stdout is not None
    output = bytearray()
    with child:
        try:
            exited = _collect(child, child.stdout.fileno(), output, seconds, interrupted)
            stopped = interrupted()
            if not exited:
                _signal_group(child.pid, signal.SIGTERM)
                _collect(child, child.stdout.fileno(), output, GRACE_SECONDS, lambda: False)
        finally:
            _signal_group(child.pid, signal.SIGKILL)
    text = mask_passwords(output.decode(errors="replace"), os.environ)
    if not exited:
        return HookExit(how="interrupted" if stopped else "timed-out", output=text)
    return HookExit(
        how="exited", status=128 - child.returncode if child.returncode < 0 else child.returncode, output=text
    )


def _has_exited(child: subprocess.Popen[bytes]) -> bool:
    """Return whether a child has exited. If possible, leave it unreaped so that its process group id cannot be reused."""
    if not hasattr(os, "waitid"):  # macOS before Python 3.13
        return child.poll() is not None
    return os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT) is not None


def _collect(
    child: subprocess.Popen[bytes], pipe: int, output: bytearray, seconds: float, interrupted: Callable[[], bool]
) -> bool:
    """Collect a child's output until it exits, times out or is interrupted. Return whether it exited."""
    deadline, pipes = time.monotonic() + seconds, [pipe]
    while True:
        exited = _has_exited(child)
        if select.select(pipes, [], [], 0 if exited else _POLL_SECONDS)[0]:
            chunk = os.read(pipe, 1 << 20)  # the maximum capacity of a pipe
            output += chunk
            del output[:-MAX_OUTPUT]
            pipes = pipes if chunk else []
        if exited or interrupted() or time.monotonic() > deadline:
            return exited


def _signal_group(group: int, number: signal.Signals) -> None:
    with contextlib.suppress(OSError):
        os.killpg(group, number)


def run_on_host(
    host: Connection, argv: Sequence[str], env: Mapping[str, str], seconds: float, interrupted: Callable[[], bool]
) -> HookExit:
    """Run a hook on a host, which enforces the timeout itself. Raises RequorumError if the outcome is unknown."""
    token, began = secrets.token_hex(16), time.monotonic()
    script = shell_scripts.load("hosts/scripts/run_hook.sh")
    command = ["sh", "-c", script, token, str(seconds), str(GRACE_SECONDS), str(MAX_OUTPUT), *argv]
    limit = seconds + 4 * GRACE_SECONDS
    call = Task(lambda: host.call(commands.run, command, seconds=limit, env={"HOME": "/root", **env}, cwd="/"))
    killed = False
    try:
        while not call.wait(1 if killed else _POLL_SECONDS):
            if interrupted():
                killed = True
                _kill_hook(host, token)  # repeated, because the hook may not have started yet
    except KeyboardInterrupt:
        _kill_hook(host, token)
        raise
    try:
        output, _, status_line = call.result().out.rpartition("\n")
    except commands.TimedOut:  # a process that left the group still holds the hook's output open
        _kill_hook(host, token)
        return HookExit(how="timed-out")
    except commands.ProgramError as err:
        raise RequorumError(f"the hook's shell on {host.name} did not finish") from err
    if not (status_line.isascii() and status_line.isdigit() and len(status_line) <= 3):
        raise RequorumError(f"{host.name} did not report the hook's exit status")
    status, output = int(status_line), output[-MAX_OUTPUT:]
    if killed and status:
        return HookExit(how="interrupted", output=output)
    if status in _TIMEOUT_STATUSES and time.monotonic() - began >= seconds:
        return HookExit(how="timed-out", output=output)
    return HookExit(how="exited", status=status, output=output)


def _kill_hook(host: Connection, token: str) -> None:
    """Kill a hook's processes on the host, which are identified by ``token`` in their environment."""
    with contextlib.suppress(RequorumError, commands.ProgramError, OSError):
        script = shell_scripts.load("hosts/scripts/kill_hook.sh")
        host.call(commands.run, ["sh", "-c", script, token], seconds=GRACE_SECONDS)
