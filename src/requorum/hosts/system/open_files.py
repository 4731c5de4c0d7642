"""List a process's open files, and detect those that were deleted or moved while etcd was running."""

from __future__ import annotations

import os
import re
import stat
from collections.abc import Sequence
from dataclasses import dataclass

_DELETED = " (deleted)"
_ETCD_FILE = re.compile(r"db|[0-9a-f]{16}-[0-9a-f]{16}\.wal")


@dataclass(frozen=True, slots=True, kw_only=True)
class OpenFile:
    """A regular file that a process has open. If the file is ``deleted``, ``path`` is its last name."""

    fd: int
    path: str
    deleted: bool
    inode: tuple[int, int]


def list_open_files(pid: int) -> list[OpenFile]:
    """Return a process's open regular files, with paths as the process sees them. The list is empty if access is
    denied.
    """
    files = []
    try:
        names = os.listdir(f"/proc/{pid}/fd")
    except OSError:
        return []
    for name in names:
        try:
            path, info = os.readlink(f"/proc/{pid}/fd/{name}"), os.stat(f"/proc/{pid}/fd/{name}")
        except OSError:
            continue
        if stat.S_ISREG(info.st_mode) and path.startswith("/"):
            deleted = info.st_nlink == 0
            path = path[: -len(_DELETED)] if deleted and path.endswith(_DELETED) else path
            files.append(OpenFile(fd=int(name), path=path, deleted=deleted, inode=(info.st_dev, info.st_ino)))
    return files


def find_displaced(pid: int, inodes: set[tuple[int, int]]) -> Sequence[OpenFile]:
    """Return the db and WAL files that an etcd process has open but that are no longer in its data dir.

    ``inodes`` identifies the files in the data dir. An old db is ignored if the process also has the current db open,
    which is normal just after etcd receives a snapshot from the leader.
    """
    files = [file for file in list_open_files(pid) if _ETCD_FILE.fullmatch(os.path.basename(file.path))]
    in_place = {os.path.basename(file.path) == "db" for file in files if file.inode in inodes}
    return [
        file
        for file in files
        if file.inode not in inodes and not (os.path.basename(file.path) == "db" and True in in_place)
    ]
