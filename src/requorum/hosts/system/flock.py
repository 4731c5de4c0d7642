"""Use a file lock to ensure that only one process at a time works on a host for a run.

The agent holds the lock until it has finished its work and exited, even if its connection drops. The next connection
waits for the lock, and shows the operator which process is running and how to stop it.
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
    """A process that keeps a host's lock busy. ``pid`` is 0 if unknown, and ``seconds`` is the age of the process."""

    pid: int
    doing: str
    seconds: float

    def __str__(self) -> str:
        return f"{self.doing[:200]!r} (pid {self.pid or 'unknown'}, running for {self.seconds:.0f} s)"


def hold(path: str, seconds: float = TRY_SECONDS) -> Worker | None:
    """Lock a file until it is released or this process exits.

    Return None on success, or the current holder if the lock is still taken after ``seconds``.
    """
    if path in _HELD:
        return None
    try:
        fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    except OSError as err:
        if err.errno != errno.EROFS:
            raise
        return None  # no lock is needed, because no process can write to this file system
    for _ in attempts(seconds, 0.05):
        try:
            fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            continue
        with contextlib.suppress(OSError):  # the disk may be full
            os.ftruncate(fd, 0)
            os.pwrite(fd, str(os.getpid()).encode(), 0)
        _HELD[path] = fd
        return None
    holder = _worker(fd)
    os.close(fd)
    return holder


def let_go(path: str) -> None:
    """Release the lock on ``path`` if this process holds it."""
    fd = _HELD.pop(path, None)
    if fd is not None:
        os.close(fd)


def wait(host: str, hold: Callable[[], Worker | None], tell: Callable[[str], object]) -> None:
    """Call ``try_acquire`` until it obtains the lock. Raises RequorumError after :data:`WAIT_SECONDS`."""
    deadline = time.monotonic() + HOLD_SECONDS
    notified = False
    while (holder := hold()) is not None:
        kill_hint = f"run `kill {holder.pid or 'PID'}` on {host} to stop the process"
        if time.monotonic() > deadline:
            raise RequorumError(
                f"{host}: a process from an earlier connection is still running: {holder}",
                hint=f"{kill_hint}, then rerun the command",
            )
        if not notified:
            until = time.strftime("%H:%M", time.localtime(time.time() + HOLD_SECONDS))
            tell(f"{host}: waiting until {until} for a process from an earlier connection: {holder}; {kill_hint}")
        notified = True


def _worker(fd: int) -> Worker:
    """Describe the process that holds the lock. If it has a child, describe that instead, since it shows the actual
    work.
    """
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
