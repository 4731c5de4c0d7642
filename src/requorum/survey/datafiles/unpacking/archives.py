"""List and read the entries of tar and zip archives. Nothing here creates a file."""

import calendar
import contextlib
import struct
import tarfile
import zipfile
import zlib
from collections.abc import Iterator
from dataclasses import dataclass
from typing import IO, cast

from requorum.survey.datafiles import failures, formats
from requorum.survey.datafiles.unpacking.compression import skip_zeros
from requorum.survey.datafiles.workspace import BLOCK_BYTES, head_of, size_of

MAX_HEADER_BYTES = 32 << 20
_MAX_GLOBAL_HEADERS = 100
_COMMANDS = {formats.TAR: "tar -xf FILE", formats.ZIP: "zip -FF FILE --out fixed.zip"}
_PARSER_ERRORS = (
    *(tarfile.TarError, zipfile.BadZipFile, zlib.error, struct.error),
    *(EOFError, ValueError, LookupError, OverflowError, RuntimeError, OSError),
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Entry:
    """An archive entry. ``blocks`` is None for anything but a file, and must be read before the next entry."""

    name: str
    modified: float
    blocks: Iterator[bytes] | None
    is_symlink: bool = False


class _MeteredFile:
    """A file that limits how many header bytes are read, because both parsers load headers of any size into memory."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file, self._left = file, MAX_HEADER_BYTES
        self.seek, self.tell, self.seekable = file.seek, file.tell, file.seekable
        self.in_header = True

    def read(self, size: int = -1) -> bytes:
        if self.in_header:
            rest = max(size_of(self._file) - self.tell(), 0)
            size = rest if size < 0 else min(size, rest)
            self._left -= size
            if self._left < 0:
                raise failures.over_limit(f"the archive has more than {MAX_HEADER_BYTES >> 20} MiB of headers")
        return self._file.read(size)


def entries(kind: str, file: IO[bytes]) -> Iterator[Entry]:
    """Yield an archive's entries. Raises CannotUnpack if it is damaged or incomplete."""
    with _parsing(kind):
        yield from _tar_entries(file) if kind == formats.TAR else _zip_entries(file)


@contextlib.contextmanager
def _parsing(kind: str) -> Iterator[None]:
    try:
        yield
    except _PARSER_ERRORS as err:
        raise failures.damaged(kind, _COMMANDS[kind], err) from err


def _blocks(kind: str, stream: IO[bytes]) -> Iterator[bytes]:
    with _parsing(kind):
        size = formats.HEAD_BYTES
        while block := stream.read(size):
            yield block
            size = BLOCK_BYTES


def _tar_entries(file: IO[bytes]) -> Iterator[Entry]:
    metered, offset, command = _MeteredFile(file), 0, _COMMANDS[formats.TAR]
    regular: dict[str, tarfile.TarInfo] = {}
    while formats.detect(head_of(file, offset)) == formats.Format(formats.TAR):  # archives can be concatenated
        file.seek(offset)
        with tarfile.TarFile(fileobj=cast("IO[bytes]", metered), errors="replace") as tar:
            while member := tar.next():
                if tar.offset > size_of(file):
                    raise failures.truncated(formats.TAR, command)
                if member.size < 0 or len(tar.pax_headers) > _MAX_GLOBAL_HEADERS:
                    raise failures.damaged(formats.TAR, command, "invalid header")
                if member.isreg():
                    regular[member.name] = member
                content = member if member.isreg() else regular.get(member.linkname) if member.islnk() else None
                stream = tar.extractfile(content) if content else None
                metered.in_header = False
                yield Entry(
                    name=member.name,
                    modified=member.mtime,
                    blocks=_blocks(formats.TAR, stream) if stream else None,
                    is_symlink=member.issym(),
                )
                metered.in_header = True
            end = tar.offset
        # tarfile mistakes a missing or damaged header for the end, which would hide the later entries.
        if end + tarfile.BLOCKSIZE > size_of(file):
            raise failures.truncated(formats.TAR, command)
        offset = skip_zeros(file, end)
        if offset < min(end + 2 * tarfile.BLOCKSIZE, size_of(file)):
            raise failures.damaged(formats.TAR, command, f"invalid header at byte {end}")
    if b"\0" in head_of(file, offset):  # only text may follow; zeroed sectors also look like the end
        raise failures.damaged(formats.TAR, "tar -xif FILE", f"unexpected data at byte {offset}")


def _zip_entries(file: IO[bytes]) -> Iterator[Entry]:
    if not zipfile.is_zipfile(file):
        raise failures.truncated(formats.ZIP, _COMMANDS[formats.ZIP])
    metered = _MeteredFile(file)
    with zipfile.ZipFile(cast("IO[bytes]", metered)) as archive:
        metered.in_header = False
        if min((info.header_offset for info in archive.infolist()), default=0):
            # The index belongs to another zip, such as one that is stored in a truncated archive.
            raise failures.damaged(formats.ZIP, _COMMANDS[formats.ZIP], "the index does not match the entries")
        for info in archive.infolist():
            if info.flag_bits & 1:
                raise failures.unsupported("a password-protected zip", "unzip FILE")
            if info.compress_type not in (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED):  # others use unbounded memory
                raise failures.unsupported(f"zip compression method {info.compress_type}", "7z x FILE")
            with archive.open(info) as stream:
                yield Entry(name=info.filename, modified=_zip_time(info), blocks=_blocks(formats.ZIP, stream))


def _zip_time(info: zipfile.ZipInfo) -> float:
    """Return an entry's time, or 0. The extended timestamp is preferred, because the basic one has no time zone."""
    offset = 0
    while offset + 9 <= len(info.extra):
        tag, size, flags, seconds = struct.unpack_from("<2sHBI", info.extra, offset)
        if tag == b"UT" and flags & 1:
            return float(seconds)
        offset += 4 + size
    try:
        return calendar.timegm(info.date_time)
    except ValueError:
        return 0
