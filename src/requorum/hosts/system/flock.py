"""One process at a time acts on a host for a run: it keeps a file locked as long as it lives, and what it began with it.

A connection that drops leaves its work behind. Whoever comes next waits for that, and says for whom, since when, until when
and how to end it. Runs on the hosts: Python 3.8, standard library only.
"""

from __future__ import annotations

import contextlib
import errno
import fcntl
import os
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from requorum.errors import RequorumError
from requorum.hosts.system import processes
from requorum.polling import attempts

HOLD_SECONDS = 900.0
TRY_SECONDS = 1.0
_HELD: dict[str, int] = {}


@dataclass(frozen=True, slots=True, kw_only=True)
class Worker:
    """A process that is at work on a host (0: unknown), what it does, and for how many seconds already."""

    pid: int
    doing: str
    seconds: float

    def __str__(self) -> str:
        return f"{self.doing[:200]!r} (pid {self.pid or 'unknown'}, for {self.seconds:.0f} s)"


def hold(path: str, seconds: float = TRY_SECONDS) -> Worker | None:
    """Keep a file locked until this process ends; returns who has it where that is somebody else after some seconds."""
    if path in _HELD:
        return None
    try:
        fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    except OSError as err:
        if err.errno != errno.EROFS:
            raise
        return None  # nobody can do anything there
    for _ in attempts(seconds, 0.05):
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            continue
        with contextlib.suppress(OSError):  # a full disk
            os.ftruncate(fd, 0)
            os.pwrite(fd, str(os.getpid()).encode(), 0)
        _HELD[path] = fd
        return None
    worker = _worker(fd)
    os.close(fd)
    return worker


def let_go(path: str) -> None:
    """Let others have it."""
    fd = _HELD.pop(path, None)
    if fd is not None:
        os.close(fd)


def wait(host: str, hold: Callable[[], Worker | None], tell: Callable[[str], object]) -> None:
    """Hold a file once whoever has it is done; raises RequorumError when that takes too long."""
    deadline = time.monotonic() + HOLD_SECONDS
    told = False
    while (worker := hold()) is not None:
        end_it = f"kill {worker.pid or 'PID'} on {host} ends it"
        if time.monotonic() > deadline:
            raise RequorumError(
                f"{host}: work of an earlier connection does not end there: {worker}",
                hint=f"{end_it}; then type the command again",
            )
        if not told:
            until = time.strftime("%H:%M", time.localtime(time.time() + HOLD_SECONDS))
            tell(f"{host}: waiting until {until} for what an earlier connection left at work: {worker}; {end_it}")
        told = True


def _worker(fd: int) -> Worker:
    """The process that has the lock; what it has started says more than its own name."""
    try:
        pid = int(os.pread(fd, 20, 0) or 0)
    except ValueError:
        pid = 0
    child = _child_of(pid) or pid
    return Worker(pid=child, doing=processes.command_of(child) if child else "unknown", seconds=processes.age_of(child))


def _child_of(pid: int) -> int:
    try:
        tasks = [path.read_text().split() for path in Path(f"/proc/{pid}/task").glob("*/children")]
    except OSError:
        return 0
    return next((int(child) for children in tasks for child in children), 0)
