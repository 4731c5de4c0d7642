"""Use a file lock to prevent two processes from working on the same run on a host at once.

The agent holds the lock until it exits, even if its connection drops. While the next connection waits for the lock, the
operator is shown which process is running and how to stop it.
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

from requorum.base.errors import RequorumError
from requorum.base.runtime.polling import attempts
from requorum.hosts.system import processes

WAIT_SECONDS = 900.0
TRY_SECONDS = 1.0
_LOCK_FDS: dict[str, int] = {}


@dataclass(frozen=True, slots=True, kw_only=True)
class LockHolder:
    """The process that holds a lock, or a child process that the holder is running.

    - ``pid``: the process id, or 0 if unknown.
    - ``seconds``: how long the process has been running.
    """

    pid: int
    command: str
    seconds: float

    def __str__(self) -> str:
        name = "requorum's agent" if "requorum.hosts.rpc" in self.command else repr(self.command[:200])
        return f"{name} (pid {self.pid or 'unknown'}, running for {self.seconds:.0f} s)"


def acquire(path: str, seconds: float = TRY_SECONDS) -> LockHolder | None:
    """Lock a file until it is released or this process exits.

    Return None on success, or the current holder if the lock is still taken after ``seconds``.
    """
    if path in _LOCK_FDS:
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
        _LOCK_FDS[path] = fd
        return None
    holder = _describe_holder(fd)
    os.close(fd)
    return holder


def release(path: str) -> None:
    """Release the lock on ``path`` if this process holds it."""
    fd = _LOCK_FDS.pop(path, None)
    if fd is not None:
        os.close(fd)


def wait(host: str, try_acquire: Callable[[], LockHolder | None], notify: Callable[[str], object]) -> None:
    """Call ``try_acquire`` until it obtains the lock. Raises RequorumError after :data:`WAIT_SECONDS`."""
    deadline = time.monotonic() + WAIT_SECONDS
    notified = False
    while (holder := try_acquire()) is not None:
        kill_hint = f"run `kill {holder.pid or 'PID'}` on {host} to stop the process"
        if time.monotonic() > deadline:
            raise RequorumError(
                f"{host}: a process from an earlier connection is still running: {holder}",
                hint=f"{kill_hint}, then rerun the command",
            )
        if not notified:
            until = time.strftime("%H:%M", time.localtime(time.time() + WAIT_SECONDS))
            notify(
                f"{host}: waiting until {until} for a process from an earlier connection to exit: {holder}; {kill_hint}"
            )
        notified = True


def _describe_holder(fd: int) -> LockHolder:
    """Describe the process that holds the lock. If that process has a child, describe the child instead."""
    try:
        pid = int(os.pread(fd, 20, 0) or 0)
    except ValueError:
        pid = 0
    child = _first_child(pid) or pid
    return LockHolder(
        pid=child,
        command=processes.read_command_line(child) if child else "unknown",
        seconds=processes.read_process_age(child),
    )


def _first_child(pid: int) -> int:
    try:
        tasks = [path.read_text().split() for path in Path(f"/proc/{pid}/task").glob("*/children")]
    except OSError:
        return 0
    return next((int(child) for children in tasks for child in children), 0)
