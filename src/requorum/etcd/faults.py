"""Types that describe unusable or damaged files, and functions for reading files that have bad sectors or holes."""

import contextlib
import errno
import os
import stat
import time
from dataclasses import dataclass
from typing import Literal, Optional, Set

BAD_SECTOR = (errno.EIO, errno.ENODATA, errno.EBADMSG, getattr(errno, "EUCLEAN", errno.EIO))
"""The errno values that indicate a bad sector, or a corrupt file system checksum or block map."""
BLOCK = 4096
"""The size of a kernel page. The kernel reads whole pages, so one bad sector makes a whole page unreadable."""
MAX_BAD_BLOCKS = 1024
MAX_BAD_SECONDS = 120.0
"""The maximum total time to spend on one file's bad blocks. A disk can take 30 seconds to fail each read."""


FileErrorCode = Literal["absent", "empty", "invalid", "denied", "io-error", "changed", "no-python", "failed"]


def code_of_errno(number: Optional[int]) -> FileErrorCode:
    """Convert an errno to a file error code. Only ENOENT maps to ``absent``."""
    if number == errno.ENOENT:
        return "absent"
    if number in (errno.EACCES, errno.EPERM):
        return "denied"
    if number in (errno.EISDIR, errno.ENOTDIR, errno.ESPIPE, errno.EINVAL):
        return "invalid"
    return "failed" if number is None else "io-error"


class EtcdFileError(Exception):
    """An etcd file cannot be used for the requested operation. The message gives the path and the reason."""

    def __init__(self, path: str, why: str, cause: FileErrorCode = "invalid") -> None:
        super().__init__(f"{path}: {why}")
        self.path = path
        self.why = why
        self._cause = cause

    @property
    def cause(self) -> FileErrorCode:
        """The category of the failure, such as ``absent`` or ``denied``.

        If an OSError caused the failure, its errno determines the category.
        """
        return code_of_errno(self.__cause__.errno) if isinstance(self.__cause__, OSError) else self._cause


class Unreadable(EtcdFileError):
    """Part of a file cannot be read because of a bad sector or file system corruption."""


@dataclass(frozen=True)
class Damage:
    """A damaged location in a file.

    ``offset`` is in bytes from the start of the file. ``index`` is the best estimate of the damaged entry's raft index,
    or None if the damage is not in a WAL entry.
    """

    path: str
    offset: int
    kind: str
    detail: str
    index: Optional[int] = None


def open_regular(path: str, flags: int) -> int:
    """Open a regular file without blocking, and reject pipes and devices. Pass this as the ``opener`` of ``open``."""
    fd = os.open(path, flags | os.O_NONBLOCK)
    if not stat.S_ISREG(os.fstat(fd).st_mode):
        os.close(fd)
        raise OSError(errno.EINVAL, "not a regular file")
    return fd


def next_data(fd: int, offset: int) -> Optional[int]:
    """Return the first offset at or after ``offset`` that may hold nonzero data. Moves the file position.

    Return None if only holes and preallocated space follow.
    """
    try:
        return max(offset, os.lseek(fd, offset, os.SEEK_DATA))
    except OSError as err:
        return None if err.errno == errno.ENXIO else offset


def advise(fd: int, advice: Literal["WILLNEED", "DONTNEED"], offset: int = 0, size: int = 0) -> None:
    """Give the page cache a hint about a file. Does nothing on systems without ``posix_fadvise``, such as macOS."""
    with contextlib.suppress(AttributeError, OSError):
        os.posix_fadvise(fd, offset, size, getattr(os, f"POSIX_FADV_{advice}"))


def end_of_data(fd: int) -> int:
    """Return an offset after which the file has only holes and preallocated space. Moves the file position.

    Call this before the first read. Once readahead has cached preallocated space, ext4 and XFS can report that space as
    data, which would make the caller read a whole 64 MB WAL file.
    """
    try:
        hole = os.lseek(fd, 0, os.SEEK_HOLE)
    except OSError:
        return os.fstat(fd).st_size
    return hole if next_data(fd, hole) is None else os.fstat(fd).st_size


class BadBlocks:
    """The start offsets of a file's unreadable blocks, and the time spent on the failed reads."""

    def __init__(self) -> None:
        self.starts: Set[int] = set()
        self.seconds = 0.0

    @property
    def too_many(self) -> bool:
        """Whether reading should stop because the file has reached ``MAX_BAD_BLOCKS`` or exceeded ``MAX_BAD_SECONDS``."""
        return len(self.starts) >= MAX_BAD_BLOCKS or self.seconds > MAX_BAD_SECONDS

    def add(self, start: int, read_started: float) -> None:
        """Record a bad block at offset ``start``. ``read_started`` is the monotonic time at which the failed read began."""
        self.starts.add(start)
        self.seconds += time.monotonic() - read_started


def read_tolerant(fd: int, size: int, offset: int, bad_blocks: BadBlocks) -> bytes:
    """Read up to ``size`` bytes at ``offset``, filling unreadable blocks with 0xFF.

    The filler cannot be mistaken for a record or for the zeros at the end of a WAL. Unreadable blocks are added to
    ``bad_blocks`` and never retried. Raises OSError on any other error, or if there are too many bad blocks.
    """
    data = b""
    while len(data) < size:
        position = offset + len(data)
        block, remaining = position // BLOCK * BLOCK, size - len(data)
        chunk = b""
        if block not in bad_blocks.starts:
            read_started = time.monotonic()
            try:
                chunk = os.pread(
                    fd,
                    min([start - position for start in bad_blocks.starts if start > position] + [remaining]),
                    position,
                )
            except OSError as err:
                if err.errno not in BAD_SECTOR or bad_blocks.too_many:
                    raise
                bad_blocks.add(block, read_started)
            else:
                if not chunk:
                    break
        if block in bad_blocks.starts:
            chunk = b"\xff" * min(block + BLOCK - position, remaining)
        data = data + chunk if data else chunk
    return data
