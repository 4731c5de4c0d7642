"""Reverse the changes that a transfer as text makes to a file. The caller must confirm the result by a checksum."""

import binascii
import hashlib
from collections.abc import Iterable, Iterator
from typing import IO

from requorum.datafiles import formats
from requorum.etcdfiles.mvcc import dbfile

_SMALLEST_PAGE = 4096


def without_cr(blocks: Iterable[bytes]) -> Iterator[bytes]:
    """Convert each CRLF to LF."""
    held = b""
    for block in blocks:
        data = held + block
        held = b"\r" if data.endswith(b"\r") else b""
        yield data.removesuffix(held).replace(b"\r\n", b"\n")
    yield held


def from_base64(blocks: Iterable[bytes]) -> Iterator[bytes]:
    """Decode base64 up to its padding or any other character, ignoring line breaks."""
    held = b""
    for block in blocks:
        digits, ended = formats.base64_prefix(block)
        held += digits
        whole = len(held) // 4 * 4
        yield binascii.a2b_base64(held[:whole])
        held = held[whole:]
        if ended:
            break
    if len(held) > 1:
        yield binascii.a2b_base64(held + b"==")


def snapshot_length(file: IO[bytes]) -> int:
    """Return the length of the prefix that consists of whole pages and their SHA-256, or 0 if there is none."""
    digest, offset = hashlib.sha256(), 0
    file.seek(0)
    while page := file.read(_SMALLEST_PAGE):
        if page.startswith(digest.digest()):
            return offset + dbfile.TRAILER
        digest.update(page)
        offset += len(page)
    return 0
