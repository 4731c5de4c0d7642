"""Append to line-based files, such as journals, so that each line is either stored in full or discarded."""

from __future__ import annotations

import contextlib
import ctypes
import errno
import json
import os
import threading
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from requorum.hosts.system import commands

_KEEP_SIZE = 1
"""``FALLOC_FL_KEEP_SIZE``, which allocates blocks past the end of a file without changing its size."""
_UNSUPPORTED = (errno.EOPNOTSUPP, errno.ENOSYS, errno.EINVAL)
_APPENDING = threading.RLock()
"""Held during an append. Another thread would take a line that is being written for a partial one."""


def append_durably(path: Path, raw: bytes) -> None:
    """Append complete lines to a file and sync it. On failure, undo the append and raise OSError.

    A partial last line, such as one left by a power failure, is removed first.
    """
    with _APPENDING:
        _append(path, raw)


def _append(path: Path, raw: bytes) -> None:
    fd = _open_for_append(path)
    try:
        complete_size = _drop_partial_line(fd)
        try:
            view = memoryview(raw)
            while view:
                view = view[os.write(fd, view) :]
            os.fsync(fd)
        except OSError:
            with contextlib.suppress(OSError):
                os.ftruncate(fd, complete_size)
            raise
    finally:
        os.close(fd)


def append_if_dir_exists(path: Path, raw: bytes) -> bool:
    """Append lines durably if the file's parent directory exists. Return False if it does not."""
    if not path.parent.is_dir():
        return False
    append_durably(path, raw)
    return True


def append_missing(path: Path, lines: Sequence[bytes]) -> None:
    """Like :func:`append_if_dir_exists`, but skip the lines that the file has, because they may be sent twice."""
    with _APPENDING:
        stored = b""
        with contextlib.suppress(FileNotFoundError, NotADirectoryError):
            stored = path.read_bytes()
        append_if_dir_exists(path, b"".join(line for line in lines if line not in stored))


def append_if_held(path: Path, lines: Sequence[bytes], lock: str, holder: Mapping[str, Any]) -> bool:
    """Like :func:`append_missing`, if the JSON file ``lock`` has every field of ``holder``. Return whether it has."""
    record = json.loads(Path(lock).read_bytes())
    if any(record.get(name) != value for name, value in holder.items()):
        return False
    append_missing(path, lines)
    return True


def reserve(path: Path, size: int) -> None:
    """Preallocate disk space so that a file can grow to ``size`` bytes. Raises OSError if the space is unavailable.

    No space is reserved on a file system that does not support preallocation, such as NFS.
    """
    fd = _open_for_append(path)
    try:
        _drop_partial_line(fd)  # truncating later would release the reserved space
        libc = ctypes.CDLL(None, use_errno=True)
        allocate = getattr(libc, "fallocate64", None) or getattr(libc, "fallocate", None)
        if allocate is None:
            _run_fallocate(path, size)
            return
        allocate.argtypes = (ctypes.c_int, ctypes.c_int, ctypes.c_int64, ctypes.c_int64)
        if allocate(fd, _KEEP_SIZE, 0, size) and ctypes.get_errno() not in _UNSUPPORTED:
            code = ctypes.get_errno()
            raise OSError(code, os.strerror(code), os.fspath(path))
    finally:
        os.close(fd)


def _run_fallocate(path: Path, size: int) -> None:
    """Reserve the space with util-linux's ``fallocate``, for a Python without ctypes."""
    try:
        commands.run(["fallocate", "-n", "-l", str(size), "--", path], seconds=30, tied=False)
    except commands.ProgramError as err:
        for code in (errno.ENOSPC, errno.EDQUOT, errno.EROFS, errno.EIO):
            if os.strerror(code) in err.detail:
                raise OSError(code, os.strerror(code), os.fspath(path)) from err


def _open_for_append(path: Path) -> int:
    return os.open(path, os.O_RDWR | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o600)


def _drop_partial_line(fd: int) -> int:
    """Remove an incomplete last line, and return the resulting file size.

    A file that ends with a newline is left alone, because truncating it would release its reserved disk space.
    """
    size = os.fstat(fd).st_size
    if not size or os.pread(fd, 1, size - 1) == b"\n":
        return size
    complete_size = os.pread(fd, size, 0).rfind(b"\n") + 1
    os.ftruncate(fd, complete_size)
    return complete_size
