"""Run external programs with an argument list, an explicit environment, no standard input and a time limit."""

from __future__ import annotations

import contextlib
import ctypes
import os
import re
import selectors
import shlex
import signal
import subprocess
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from requorum.hosts import timeouts
from requorum.hosts.system import capabilities
from requorum.hosts.timeouts import primitive, time_limit

_PRCTL = getattr(ctypes.CDLL(None), "prctl", None)
"""The C library's ``prctl`` function, or None on macOS and on a Python without ctypes."""
_PR_SET_PDEATHSIG = 1
_RUNNING: set[int] = set()
"""The pids of the programs that this process is waiting for."""
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:/run/current-system/sw/bin"
"""The search path on hosts. NixOS has its programs only in the last directory."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Completed:
    """The standard output and standard error of a program that exited with status 0."""

    out: str
    err: str


class ProgramError(Exception):
    """An external program failed.

    - ``command``: the command line, quoted for a shell.
    - ``outcome``: a phrase that follows the program's name, such as "failed with status 1".
    - ``detail``: the program's error output.
    """

    def __init__(self, argv: Sequence[str], outcome: str, detail: str = "") -> None:
        self.argv = list(argv)
        self.command = shlex.join(argv)
        self.outcome = outcome
        self.detail = detail.strip()
        super().__init__(f"{argv[0]} {outcome}" + (f": {last_line(self.detail)}" if self.detail else ""))


class NotFound(ProgramError):
    """The program is missing or cannot be executed."""


class TimedOut(ProgramError):
    """The program exceeded its time limit and was killed."""


class TooMuchOutput(ProgramError):
    """The program exceeded its output limit and was killed."""


class Killed(ProgramError):
    """The program was killed by a signal."""


class ExitedNonZero(ProgramError):
    """The program exited with a nonzero status."""


def reports_denied(output: str) -> bool:
    """Return whether a program's error output contains "permission denied"."""
    return "permission denied" in output.lower()


def last_line(text: str) -> str:
    """Return the last nonblank line of a program's output, without any "Error: " prefix."""
    lines = [line for line in text.strip().splitlines() if line.strip()]
    return re.sub("^Error: ", "", lines[-1].strip())[:600] if lines else ""


@time_limit(7200.0)
@primitive
def run(
    argv: Sequence[str | os.PathLike[str]],
    *,
    seconds: float,
    env: Mapping[str, str] | None = None,
    cwd: str | None = None,
    tied: bool = True,
    max_bytes: int = 0,
) -> Completed:
    """Run a program to completion. On failure, raise the matching subclass of :class:`ProgramError`.

    With ``tied``, the program is killed if this process dies. This option is slow for short programs, because it
    requires a full fork of this process.
    """
    args = [os.fspath(word) for word in argv]
    try:
        child = subprocess.Popen(
            tied_command(args) if tied else args,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            env={"PATH": PATH, **(env or {})},
            cwd=cwd,
            start_new_session=True,
            preexec_fn=die_with_parent if tied and _PRCTL is not None else None,
        )
    except OSError as err:
        raise NotFound(args, f"could not be started: {err.strerror}") from err
    _RUNNING.add(child.pid)
    try:
        raw = _limited_output(child, args, seconds, max_bytes) if max_bytes else child.communicate(timeout=seconds)
    except subprocess.TimeoutExpired as err:
        _kill_session(child)
        stderr = (err.stderr or b"").decode(errors="replace")
        raise TimedOut(args, f"timed out after {seconds:.0f} s", stderr) from err
    except BaseException:
        _kill_session(child)
        raise
    finally:
        _RUNNING.discard(child.pid)
    stdout, stderr = (stream.decode(errors="replace") for stream in raw)
    if child.returncode < 0:
        raise Killed(args, f"was killed by {signal.Signals(-child.returncode).name}", stderr or stdout)
    if child.returncode:
        raise ExitedNonZero(args, f"failed with status {child.returncode}", stderr or stdout)
    return Completed(out=stdout, err=stderr)


def _limited_output(
    child: subprocess.Popen[bytes], args: list[str], seconds: float, max_bytes: int
) -> tuple[bytes, bytes]:
    """Wait for a program and return its stdout and stderr.

    Raises TooMuchOutput once they exceed ``max_bytes`` together.
    """
    assert child.stdout is not None
    assert child.stderr is not None
    stdout: list[bytes] = []
    err: list[bytes] = []
    deadline, size = time.monotonic() + seconds, 0
    with selectors.DefaultSelector() as selector:
        selector.register(child.stdout, selectors.EVENT_READ, stdout)
        selector.register(child.stderr, selectors.EVENT_READ, err)
        while selector.get_map():
            if time.monotonic() >= deadline:
                raise subprocess.TimeoutExpired(args, seconds, stderr=b"".join(err))
            for key, _ in selector.select(deadline - time.monotonic()):
                chunk = os.read(key.fd, 1 << 16)
                key.data.append(chunk)
                size += len(chunk)
                if not chunk:
                    selector.unregister(key.fileobj)
            if size > max_bytes:
                raise TooMuchOutput(args, f"exceeded the output limit of {max_bytes >> 20} MiB")
    child.communicate(timeout=max(deadline - time.monotonic(), 1))
    return b"".join(stdout), b"".join(err)


def _kill_session(child: subprocess.Popen[bytes]) -> None:
    """Kill a program and its descendants, and reap it."""
    kill_with_children(child.pid)
    with contextlib.suppress(subprocess.TimeoutExpired):
        child.communicate(timeout=5)


def kill_all() -> int:
    """Kill all programs that this process is waiting for, including their descendants. Return the number of programs."""
    running = [*_RUNNING]
    for pid in running:
        kill_with_children(pid)
    return len(running)


def kill_with_children(leader: int) -> None:
    """Kill every process in the session of ``leader``, and all their descendants, even those in other sessions.

    The calling process is never killed.
    """
    parents = _parents_from_proc() if capabilities.has_proc() else _parents_from_ps()
    pids = {leader}
    while (
        descendants := {pid for pid, (parent, session) in parents.items() if parent in pids or session in pids} - pids
    ):
        pids |= descendants
    if leader != os.getpid():
        with contextlib.suppress(OSError):
            os.killpg(leader, signal.SIGKILL)  # first, so that it cannot react to the death of its children
    for pid in pids - {os.getpid()}:
        with contextlib.suppress(OSError):
            os.kill(pid, signal.SIGKILL)


def _parents_from_proc() -> dict[int, tuple[int, int]]:
    """Return the parent and the session of each process."""
    parents = {}
    for entry in os.listdir("/proc"):
        with contextlib.suppress(OSError, ValueError, IndexError):
            fields = Path(f"/proc/{int(entry)}/stat").read_text().rsplit(")", 1)[1].split()
            parents[int(entry)] = int(fields[1]), int(fields[3])
    return parents


def _parents_from_ps() -> dict[int, tuple[int, int]]:
    """Return the parent and the group of each process. On macOS, ps does not report sessions."""
    try:
        table = subprocess.check_output(["/bin/ps", "-A", "-o", "pid=", "-o", "ppid=", "-o", "pgid="], timeout=10)
        return {int(pid): (int(parent), int(group)) for pid, parent, group in map(bytes.split, table.splitlines())}
    except (OSError, ValueError, subprocess.SubprocessError):
        return {}


def die_with_parent() -> None:
    """Ask the kernel to kill the calling process when its parent dies. Do nothing if ``prctl`` is unavailable."""
    if _PRCTL is not None:
        _PRCTL(_PR_SET_PDEATHSIG, signal.SIGKILL)


def tied_command(argv: list[str]) -> list[str]:
    """Return the command line for a program that should be killed when this process exits.

    If ``prctl`` is unavailable, ``argv`` is wrapped in util-linux's ``setpriv`` where possible.
    """
    if _PRCTL is not None:
        return argv
    setpriv, program = (find_executable(name, PATH.split(":")) for name in ("setpriv", argv[0]))
    # Leave a missing program unwrapped, so that it raises NotFound instead of making setpriv fail.
    return [str(setpriv), "--pdeathsig", "KILL", "--", *argv] if setpriv and program else argv


def read_file_stamp(path: str | os.PathLike[str]) -> tuple[int, int, int] | None:
    """Return a file's inode, size and modification time, or None if this process cannot access the file directly."""
    if timeouts.is_forwarding():
        return None
    try:
        info = os.stat(path)
    except OSError:
        return None
    return info.st_ino, info.st_size, info.st_mtime_ns


@primitive
def find_executable(name: str, directories: Sequence[str | Path]) -> Path | None:
    """Return the first executable file called ``name`` in ``directories``, or None."""
    for directory in directories:
        path = Path(directory) / name
        if path.is_file() and os.access(path, os.X_OK):
            return path
    return None
