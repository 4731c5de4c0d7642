"""Write a tar archive, and read one file from one. This runs on hosts, where python3-minimal has no tarfile module."""

from __future__ import annotations

import os
import zlib
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import BinaryIO

_BLOCK = 512
_CHUNK = 1 << 20
_MAX_FILE_BYTES = 1 << 30
_GZIP = b"\x1f\x8b"


def write(archive: Path, members: Iterable[tuple[str, bytes | Path]]) -> None:
    """Write each content or file under its name, which must have fewer than 100 bytes. Raises OSError."""
    with archive.open("wb") as out:
        for name, source in members:
            size = source.stat().st_size if isinstance(source, Path) else len(source)
            out.write(_header(name, size))
            if isinstance(source, Path):
                with source.open("rb") as file:
                    out.writelines(_chunks(file))
            else:
                out.write(source)
            out.write(bytes(-size % _BLOCK))
        out.write(bytes(2 * _BLOCK))


def _header(name: str, size: int) -> bytes:
    """Return a header in GNU's format. Its binary size field has no limit of 8 GiB."""
    start = name.encode().ljust(100, b"\0") + b"0000600\0" + 2 * b"0000000\0" + b"\x80" + size.to_bytes(11, "big")
    start += b"00000000000\0"
    end = (b"0" + bytes(100) + b"ustar  \0").ljust(_BLOCK - len(start) - 8, b"\0")
    return start + b"%06o\0 " % sum(start + b" " * 8 + end) + end


def read_file(archive: Path, name: str) -> bytes:
    """Return the first regular file with a base name, from a plain or gzipped archive. It is empty if there is none."""
    try:
        with archive.open("rb") as file:
            return _find(_Stream(_unpacked(file)), name.encode())
    except (OSError, ValueError, EOFError, zlib.error):
        return b""


def _find(stream: _Stream, name: bytes) -> bytes:
    while any(header := stream.take(_BLOCK)):
        size = int(header[124:136].strip(b"\0 ") or b"0", 8)
        if not 0 <= size <= _MAX_FILE_BYTES:
            break
        content = stream.take(size + -size % _BLOCK)
        if header[156:157] in (b"0", b"\0") and os.path.basename(header[:100].partition(b"\0")[0]) == name:
            return content[:size]
    return b""


def _chunks(file: BinaryIO) -> Iterator[bytes]:
    return iter(lambda: file.read(_CHUNK), b"")


def _unpacked(file: BinaryIO) -> Iterator[bytes]:
    is_gzip = file.read(len(_GZIP)) == _GZIP
    file.seek(0)
    return map(zlib.decompressobj(16 + zlib.MAX_WBITS).decompress, _chunks(file)) if is_gzip else _chunks(file)


class _Stream:
    def __init__(self, chunks: Iterator[bytes]) -> None:
        self._chunks, self._buffer = chunks, bytearray()

    def take(self, size: int) -> bytes:
        """Return the next ``size`` bytes. Raises EOFError."""
        while len(self._buffer) < size:
            if (chunk := next(self._chunks, None)) is None:
                raise EOFError
            self._buffer += chunk
        taken = bytes(self._buffer[:size])
        del self._buffer[:size]
        return taken
