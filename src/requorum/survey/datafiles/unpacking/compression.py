"""Decompress gzip, xz, zstd and bzip2 in bounded memory.

The standard file classes are not used, because they reject or hide any bytes that follow the last stream.
"""

import os
import sys
import zlib
from collections.abc import Iterator
from typing import IO, Any

from requorum.survey.datafiles import failures, formats
from requorum.survey.datafiles.workspace import BLOCK_BYTES, blocks_of, size_of

_INPUT_BYTES = 64 << 10
_XZ_MEMORY_BYTES = 256 << 20


class Decompression:
    """The decompressed blocks of a file. The attributes are set once all blocks have been read.

    - ``checked``: whether every stream had a checksum, which is optional in xz and zstd.
    - ``trailing``: the number of bytes after the last stream.
    """

    def __init__(self, kind: str, file: IO[bytes]) -> None:
        self._kind, self._file = kind, file
        self.checked = True
        self.trailing = 0

    def __iter__(self) -> Iterator[bytes]:
        kind, fd, offset = self._kind, self._file.fileno(), 0
        command = f"{kind} -dc FILE"
        while formats.SIGNATURES[kind].match(header := os.pread(fd, 16, offset)):
            try:
                decoder, error = _decoder(kind)
            except ImportError:
                raise failures.unsupported(f"{kind} data with this build of Python", command) from None
            while not decoder.eof:
                data = b""
                if decoder.needs_input and not (data := os.pread(fd, _INPUT_BYTES, offset)):
                    raise failures.truncated(kind, command)
                offset += len(data)
                try:
                    block = decoder.decompress(data, BLOCK_BYTES)
                except error as err:
                    raise failures.damaged(kind, command, err) from err
                yield block
            offset -= len(decoder.unused_data)
            self.checked &= _has_checksum(kind, header)
            self.trailing = size_of(self._file) - offset
            offset = skip_zeros(self._file, offset)


def skip_zeros(file: IO[bytes], offset: int) -> int:
    """Return the offset of the first nonzero byte at or after ``offset``, or the end of the file."""
    if os.pread(file.fileno(), 1, offset) == b"\0":
        for block in blocks_of(file, offset):
            rest = block.lstrip(b"\0")
            offset += len(block) - len(rest)
            if rest:
                break
    return offset


def _has_checksum(kind: str, header: bytes) -> bool:
    if kind == "zstd":
        is_skippable = header[0] != 0x28
        return is_skippable or bool(header[4] & 4)
    return kind != "xz" or bool(header[7])


def _decoder(kind: str) -> tuple[Any, type[Exception]]:
    """Return a decoder for one stream, and the error that it raises. Python can be built without these modules."""
    if kind == "gzip":
        return _GzipDecoder(), zlib.error
    if kind == "xz":
        import lzma

        return lzma.LZMADecompressor(lzma.FORMAT_XZ, _XZ_MEMORY_BYTES), lzma.LZMAError
    if kind == "bzip2":
        import bz2

        return bz2.BZ2Decompressor(), OSError
    if sys.version_info >= (3, 14):
        from compression import zstd
    else:
        from backports import zstd
    return zstd.ZstdDecompressor(), zstd.ZstdError


class _GzipDecoder:
    """A zlib decoder with the same interface as the other decoders."""

    def __init__(self) -> None:
        self._zlib = zlib.decompressobj(16 + zlib.MAX_WBITS)
        self.eof, self.needs_input, self.unused_data = False, True, b""

    def decompress(self, data: bytes, max_length: int) -> bytes:
        block = self._zlib.decompress(self._zlib.unconsumed_tail + data, max_length)
        self.eof, self.needs_input, self.unused_data = self._zlib.eof, len(block) < max_length, self._zlib.unused_data
        return block
