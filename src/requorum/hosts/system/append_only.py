"""Files that grow by whole lines, such as a journal: a line is on disk whole, or it is not there.

Runs on the hosts: Python 3.8, standard library only.
"""

from __future__ import annotations

import contextlib
import ctypes
import errno
import os
from pathlib import Path

from requorum.hosts.system import commands

_KEEP_SIZE = 1
"""``FALLOC_FL_KEEP_SIZE``: blocks are allocated behind a file's end, which stays where it is."""
_CANNOT = (errno.EOPNOTSUPP, errno.ENOSYS, errno.EINVAL)


def append_durably(path: Path, raw: bytes) -> None:
    """Add whole lines to a file, or nothing: raises OSError. A line that a power cut left half written is cut off first."""
    fd = _opened(path)
    try:
        whole = _cut(fd)
        try:
            view = memoryview(raw)
            while view:
                view = view[os.write(fd, view) :]
            os.fsync(fd)
        except OSError:
            with contextlib.suppress(OSError):
                os.ftruncate(fd, whole)
            raise
    finally:
        os.close(fd)


def append_if_there(path: Path, raw: bytes) -> bool:
    """The same, where the folder is there already; returns whether it was."""
    if not path.parent.is_dir():
        return False
    append_durably(path, raw)
    return True


def reserve(path: Path, size: int) -> None:
    """Keep room for a file to grow to ``size`` bytes, which nobody else can take; raises OSError where there is none. A file
    system that cannot (NFS) is left as it is."""
    fd = _opened(path)
    try:
        _cut(fd)  # it would give the room back later
        libc = ctypes.CDLL(None, use_errno=True)
        allocate = getattr(libc, "fallocate64", None) or getattr(libc, "fallocate", None)
        if allocate is None:
            _reserve_by_program(path, size)
            return
        allocate.argtypes = (ctypes.c_int, ctypes.c_int, ctypes.c_int64, ctypes.c_int64)
        if allocate(fd, _KEEP_SIZE, 0, size) and ctypes.get_errno() not in _CANNOT:
            code = ctypes.get_errno()
            raise OSError(code, os.strerror(code), os.fspath(path))
    finally:
        os.close(fd)


def _reserve_by_program(path: Path, size: int) -> None:
    """Reserve the space with util-linux's ``fallocate``, for a Python without ctypes."""
    try:
        commands.run(["fallocate", "-n", "-l", str(size), "--", path], seconds=30, tied=False)
    except commands.ProgramError as err:
        for code in (errno.ENOSPC, errno.EDQUOT, errno.EROFS, errno.EIO):
            if os.strerror(code) in err.detail:
                raise OSError(code, os.strerror(code), os.fspath(path)) from err


def _opened(path: Path) -> int:
    return os.open(path, os.O_RDWR | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o600)


def _cut(fd: int) -> int:
    """Cut off what stands behind the last whole line; returns the size then. A file that ends well is not touched: that would
    give its room back."""
    size = os.fstat(fd).st_size
    if not size or os.pread(fd, 1, size - 1) == b"\n":
        return size
    whole = os.pread(fd, size, 0).rfind(b"\n") + 1
    os.ftruncate(fd, whole)
    return whole
