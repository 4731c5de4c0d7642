"""Mark the tasks that are running, so that two commands never run the same task at once.

A claim is a POSIX record lock. Child processes do not inherit it, and it ends with its process.
"""

import errno
import fcntl
import os
from pathlib import Path
from typing import get_args

from requorum.fleet.engine import Task
from requorum.fleet.local.records import storage_errors
from requorum.fleet.model import key_of
from requorum.hosts.system import files
from requorum.reports.fleet import Operation


def claim(directory: Path, task: Task) -> bool:
    """Claim a task until this process exits. Return False if another process has claimed it."""
    path = directory / "claims" / f"{key_of(task.cluster.name)}.{task.operation}"
    with storage_errors("lock", path):
        files.make_dir(path.parent)
        fd = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
        if _try_lock(fd, fcntl.LOCK_EX):
            return True
        os.close(fd)
        return False


def claimed(directory: Path) -> set[tuple[Operation, str]]:
    """Return the operation and cluster key of each claimed task. A worker would lose its claim by calling this."""
    found = set()
    for operation in get_args(Operation):
        for path in directory.glob(f"claims/*.{operation}"):
            with storage_errors("read", path), path.open("rb") as file:
                if not _try_lock(file.fileno(), fcntl.LOCK_SH):
                    found.add((operation, path.stem))
    return found


def _try_lock(fd: int, mode: int) -> bool:
    try:
        fcntl.lockf(fd, mode | fcntl.LOCK_NB)
    except OSError as err:
        if err.errno not in (errno.EACCES, errno.EAGAIN):
            raise
        return False
    return True
