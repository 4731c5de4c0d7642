"""What can be wrong with a file: one error for "cannot be read at all", one value for each damaged place in it."""

import contextlib
import errno
import os
import stat
import time
from dataclasses import dataclass
from typing import Literal, Optional, Set

BAD_SECTOR = (errno.EIO, errno.ENODATA, errno.EBADMSG, getattr(errno, "EUCLEAN", errno.EIO))
"""What reading says of a bad sector, and of a block whose checksum or whose place the file system finds wrong."""
BLOCK = 4096
"""Files are read by the kernel in pages: one bad sector costs a page."""
MOST_BAD_BLOCKS = 1024
MOST_BAD_SECONDS = 120.0
"""So many blocks of a file are stepped over, and so long is waited for them: a disk may take half a minute for each."""


FileErrorCode = Literal["absent", "empty", "invalid", "denied", "io-error", "changed", "no-python", "failed"]


def code_of_errno(number: Optional[int]) -> FileErrorCode:
    """Classify an errno. Only ENOENT proves that nothing is there."""
    if number == errno.ENOENT:
        return "absent"
    if number in (errno.EACCES, errno.EPERM):
        return "denied"
    if number in (errno.EISDIR, errno.ENOTDIR, errno.ESPIPE, errno.EINVAL):
        return "invalid"
    return "failed" if number is None else "io-error"


class EtcdFileError(Exception):
    """A file that cannot be used for what was asked of it. The message names the file and the reason."""

    def __init__(self, path: str, why: str, cause: FileErrorCode = "invalid") -> None:
        super().__init__(f"{path}: {why}")
        self.path = path
        self.why = why
        self._cause = cause

    @property
    def cause(self) -> FileErrorCode:
        """The code of the OSError that it was raised from, else the one that was given."""
        return code_of_errno(self.__cause__.errno) if isinstance(self.__cause__, OSError) else self._cause


class Unreadable(EtcdFileError):
    """A place in a file that the disk does not give back."""


@dataclass(frozen=True)
class Damage:
    """One damaged place.

    ``offset`` is in bytes from the start of the file; ``index`` is the raft index of the record that is damaged, as
    far as it can be told, ``None`` where the damage is not to a log entry.
    """

    path: str
    offset: int
    kind: str
    detail: str
    index: Optional[int] = None


def open_regular(path: str, flags: int) -> int:
    """An opener that waits for nobody: a pipe or a device is refused, not read."""
    fd = os.open(path, flags | os.O_NONBLOCK)
    if not stat.S_ISREG(os.fstat(fd).st_mode):
        os.close(fd)
        raise OSError(errno.EINVAL, "not a regular file")
    return fd


def next_data(fd: int, offset: int) -> Optional[int]:
    """Where the first byte from ``offset`` on lies that may not be zero; ``None`` where only holes and allocated space follow,
    which read as zeroes. The file's position is moved."""
    try:
        return max(offset, os.lseek(fd, offset, os.SEEK_DATA))
    except OSError as err:
        return None if err.errno == errno.ENXIO else offset


def advise(fd: int, advice: Literal["WILLNEED", "DONTNEED"], offset: int = 0, size: int = 0) -> None:
    """Give the page cache a hint about a file, if the system takes hints. macOS does not."""
    with contextlib.suppress(AttributeError, OSError):
        os.posix_fadvise(fd, offset, size, getattr(os, f"POSIX_FADV_{advice}"))


def end_of_data(fd: int) -> int:
    """Return an offset after which the file has only holes and allocated space. Moves the file's position.

    Call it before reading. ext4 and XFS report allocated space as data once it is in the page cache, so a reader that only asks
    :func:`next_data` follows the kernel's readahead through all 64 MB of a WAL segment (measured).
    """
    try:
        hole = os.lseek(fd, 0, os.SEEK_HOLE)
    except OSError:
        return os.fstat(fd).st_size
    return hole if next_data(fd, hole) is None else os.fstat(fd).st_size


class BadBlocks:
    """The blocks of one file that the disk does not give back, by where they begin, and how long it took to find out."""

    def __init__(self) -> None:
        self.starts: Set[int] = set()
        self.seconds = 0.0

    @property
    def too_many(self) -> bool:
        """Whether it is not worth going on: such a disk is gone."""
        return len(self.starts) >= MOST_BAD_BLOCKS or self.seconds > MOST_BAD_SECONDS

    def add(self, start: int, began: float) -> None:
        """Another one; it was asked for at ``began`` (monotonic)."""
        self.starts.add(start)
        self.seconds += time.monotonic() - began


def read_past(fd: int, size: int, offset: int, bad: BadBlocks) -> bytes:
    """``size`` bytes at ``offset``, or fewer at the end of the file. What the disk does not give back is 0xFF instead: neither
    a record nor the zeroes behind the last one. Its blocks are added to ``bad``, and are not tried again.

    Raises OSError for any other error, and where there are too many bad blocks.
    """
    out = b""
    while len(out) < size:
        position = offset + len(out)
        block, room = position // BLOCK * BLOCK, size - len(out)
        piece = b""
        if block not in bad.starts:
            began = time.monotonic()
            try:
                piece = os.pread(fd, min([one - position for one in bad.starts if one > position] + [room]), position)
            except OSError as err:
                if err.errno not in BAD_SECTOR or bad.too_many:
                    raise
                bad.add(block, began)
            else:
                if not piece:
                    break
        if block in bad.starts:
            piece = b"\xff" * min(block + BLOCK - position, room)
        out = out + piece if out else piece
    return out
