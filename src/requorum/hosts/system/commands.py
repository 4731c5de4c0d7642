"""The one place that runs programs: argument lists only, an explicit environment, no standard input, a time limit."""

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
from requorum.hosts.timeouts import part, time_limit

_PRCTL = getattr(ctypes.CDLL(None), "prctl", None)
"""None on macOS, and on a Python without ctypes."""
_PR_SET_PDEATHSIG = 1
_RUNNING: set[int] = set()
"""The programs that this process waits for."""
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"


@dataclass(frozen=True, slots=True, kw_only=True)
class Completed:
    """A program that ended by itself with status 0. ``out`` and ``err`` are its whole output."""

    out: str
    err: str


class ProgramError(Exception):
    """A program that did not do its work. ``command`` can be pasted into a shell; ``detail`` is what it said last."""

    def __init__(self, argv: Sequence[str], what: str, detail: str = "") -> None:
        self.argv = list(argv)
        self.command = shlex.join(argv)
        self.what = what
        self.detail = detail.strip()
        super().__init__(f"{argv[0]} {what}" + (f": {last_line(self.detail)}" if self.detail else ""))


class NotFound(ProgramError):
    """The program is not there, or may not be run."""


class TimedOut(ProgramError):
    """It did not end in time and was killed."""


class TooMuchOutput(ProgramError):
    """Its output exceeded the limit, and it was killed."""


class Killed(ProgramError):
    """A signal ended it."""


class ExitedNonZero(ProgramError):
    """It ended with another status than 0."""


def reports_denied(output: str) -> bool:
    """Return whether another program's error output reports missing permissions. Its exit status does not tell."""
    return "permission denied" in output.lower()


def last_line(text: str) -> str:
    """The last line that is not empty: where programs say what is wrong. etcd's begin it with "Error: ", which our own
    message says already."""
    lines = [line for line in text.strip().splitlines() if line.strip()]
    return re.sub("^Error: ", "", lines[-1].strip())[:600] if lines else ""


@time_limit(7200.0)
@part
def run(
    argv: Sequence[str | os.PathLike[str]],
    *,
    seconds: float,
    env: Mapping[str, str] | None = None,
    cwd: str | None = None,
    tied: bool = True,
    max_bytes: int = 0,
) -> Completed:
    """Run a program to its end; raises a :class:`ProgramError` that tells the four ways of failing apart.

    One that is ``tied`` dies with this process. That takes a fork of all of it, which costs more than a small program does.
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
        raise NotFound(args, f"cannot be run: {err.strerror}") from err
    _RUNNING.add(child.pid)
    try:
        raw = _limited_output(child, args, seconds, max_bytes) if max_bytes else child.communicate(timeout=seconds)
    except subprocess.TimeoutExpired as err:
        _kill_session(child)
        complaint = (err.stderr or b"").decode(errors="replace")
        raise TimedOut(args, f"did not end within {seconds:.0f} s", complaint) from err
    except BaseException:
        _kill_session(child)
        raise
    finally:
        _RUNNING.discard(child.pid)
    out, complaint = (stream.decode(errors="replace") for stream in raw)
    if child.returncode < 0:
        raise Killed(args, f"was killed by {signal.Signals(-child.returncode).name}", complaint or out)
    if child.returncode:
        raise ExitedNonZero(args, f"failed with status {child.returncode}", complaint or out)
    return Completed(out=out, err=complaint)


def _limited_output(
    child: subprocess.Popen[bytes], args: list[str], seconds: float, max_bytes: int
) -> tuple[bytes, bytes]:
    """Wait for a program and return its stdout and stderr. Raise TooMuchOutput once they exceed ``max_bytes`` together."""
    assert child.stdout is not None
    assert child.stderr is not None
    out: list[bytes] = []
    err: list[bytes] = []
    deadline, size = time.monotonic() + seconds, 0
    with selectors.DefaultSelector() as selector:
        selector.register(child.stdout, selectors.EVENT_READ, out)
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
                raise TooMuchOutput(args, f"printed more than the limit of {max_bytes >> 20} MiB")
    child.communicate(timeout=max(deadline - time.monotonic(), 1))
    return b"".join(out), b"".join(err)


def _kill_session(child: subprocess.Popen[bytes]) -> None:
    """Kill a program and whatever it started, and reap it."""
    _kill_with_children(child.pid)
    with contextlib.suppress(subprocess.TimeoutExpired):
        child.communicate(timeout=5)


def end_all() -> int:
    """Kill every program that this process waits for, with its children; returns how many there were."""
    running = [*_RUNNING]
    for pid in running:
        _kill_with_children(pid)
    return len(running)


def _kill_with_children(leader: int) -> None:
    """Kill a session's leader, all that is in its session, and their descendants: a child may have begun a session of its own."""
    if not capabilities.has_proc():
        with contextlib.suppress(OSError):
            os.killpg(leader, signal.SIGKILL)
        return
    parents: dict[int, tuple[int, int]] = {}
    for entry in os.listdir("/proc"):
        with contextlib.suppress(OSError, ValueError, IndexError):
            fields = Path(f"/proc/{int(entry)}/stat").read_text().rsplit(")", 1)[1].split()
            parents[int(entry)] = int(fields[1]), int(fields[3])
    found = {leader}
    while more := {pid for pid, (parent, session) in parents.items() if parent in found or session in found} - found:
        found |= more
    for pid in found:
        with contextlib.suppress(OSError):
            os.kill(pid, signal.SIGKILL)


def die_with_parent() -> None:
    """In a child: be killed when the parent is, so that nothing goes on writing behind a run that died."""
    if _PRCTL is not None:
        _PRCTL(_PR_SET_PDEATHSIG, signal.SIGKILL)


def tied_command(argv: list[str]) -> list[str]:
    """Return the command to start with :func:`die_with_parent`. Without ctypes, util-linux's ``setpriv`` does that job."""
    if _PRCTL is not None:
        return argv
    setpriv, program = (which(name, PATH.split(":")) for name in ("setpriv", argv[0]))
    # A missing program must fail to start, and not end as an exit status of setpriv.
    return [str(setpriv), "--pdeathsig", "KILL", "--", *argv] if setpriv and program else argv


def stamp_of(path: str | os.PathLike[str]) -> tuple[int, int, int] | None:
    """What tells a file from another version of it; None where it cannot be looked at from here."""
    if timeouts.elsewhere():
        return None
    try:
        info = os.stat(path)
    except OSError:
        return None
    return info.st_ino, info.st_size, info.st_mtime_ns


@part
def which(name: str, folders: Sequence[str | Path]) -> Path | None:
    """The first executable file ``name`` in some folders."""
    for folder in folders:
        path = Path(folder) / name
        if path.is_file() and os.access(path, os.X_OK):
            return path
    return None
