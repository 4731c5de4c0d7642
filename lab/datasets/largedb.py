"""Write a large db file directly, because a real etcd would take most of an hour to store millions of keys.

The layout is the one that bbolt produces if no key is ever updated. Records are in revision order, two per leaf page.
"""

import struct
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

from requorum.etcd import checksum
from requorum.etcd.bolt import bbolt
from requorum.etcd.mvcc import emptydb

PAGE = emptydb.PAGE_SIZE
RECORDS_PER_LEAF = 2
CHILDREN_PER_BRANCH = 100
_HEADER, _REVISION = struct.Struct("<QHHI"), struct.Struct(">QBQ")
_META = struct.Struct("<IIIIQQQQQ")
_FREELIST_PAGE, _FIRST_DATA_PAGE = 2, 3

Child = tuple[bytes, int]
"""A reference to a child page: its first key and its page ID."""


def write(path: Path, keys: int, value: bytes = bytes(range(256)) * 15) -> None:
    """Write a db with ``keys`` live keys. With the default ``value``, each takes about 4 kB."""
    with path.open("wb") as file:
        file.seek(_FIRST_DATA_PAGE * PAGE)
        level = [*_write_leaves(file, keys, value)]
        while len(level) > 1:
            level = [
                _write_branch(file, level[first : first + CHILDREN_PER_BRANCH])
                for first in range(0, len(level), CHILDREN_PER_BRANCH)
            ]
        root = _current_page(file)
        buckets = dict.fromkeys(emptydb.BUCKETS, 0) | {b"key": level[0][1]}
        _write_page(file, bbolt.LEAF, [(name, _bucket(pgid)) for name, pgid in sorted(buckets.items())], bucket=True)
        pages = _current_page(file)
        file.seek(0)
        for slot in (0, 1):
            body = _META.pack(bbolt.MAGIC, bbolt.VERSION, PAGE, 0, root, 0, _FREELIST_PAGE, pages, slot)
            meta = _HEADER.pack(slot, bbolt.META, 0, 0) + body + struct.pack("<Q", checksum.fnv1a64(body))
            file.write(meta.ljust(PAGE, b"\0"))
        file.write(_HEADER.pack(_FREELIST_PAGE, bbolt.FREELIST, 0, 0).ljust(PAGE, b"\0"))


def _write_leaves(file: BinaryIO, keys: int, value: bytes) -> Iterator[Child]:
    for first in range(2, keys + 2, RECORDS_PER_LEAF):
        revisions = range(first, min(first + RECORDS_PER_LEAF, keys + 2))
        yield _write_page(
            file, bbolt.LEAF, [(_REVISION.pack(main, ord("_"), 0), _record(main, value)) for main in revisions]
        )


def _record(main: int, value: bytes) -> bytes:
    """Encode the ``mvccpb.KeyValue`` of a key that was created at revision ``main`` and never modified."""
    key, revision = b"/registry/configmaps/default/%012d" % main, _varint(main)
    return b"".join(
        (
            b"\x0a",
            _varint(len(key)),
            key,
            b"\x10",
            revision,
            b"\x18",
            revision,
            b"\x20\x01\x2a",
            _varint(len(value)),
            value,
        )
    )


def _varint(number: int) -> bytes:
    encoded = bytearray()
    while number > 127:
        encoded.append(number & 127 | 128)
        number >>= 7
    return bytes((*encoded, number))


def _bucket(pgid: int) -> bytes:
    """Encode a bucket header. An empty bucket (``pgid`` 0) is followed by its inline page."""
    return struct.pack("<QQ", pgid, 0) + (b"" if pgid else _HEADER.pack(0, bbolt.LEAF, 0, 0))


def _write_branch(file: BinaryIO, children: list[Child]) -> Child:
    pgid, position = _current_page(file), len(children) * bbolt.ELEMENT_SIZE
    elements, names = [], []
    for number, (name, child) in enumerate(children):
        elements.append(bbolt.BRANCH_ELEMENT.pack(position - number * bbolt.ELEMENT_SIZE, len(name), child))
        names.append(name)
        position += len(name)
    _write_padded(file, _HEADER.pack(pgid, bbolt.BRANCH, len(children), 0) + b"".join((*elements, *names)))
    return children[0][0], pgid


def _write_page(file: BinaryIO, flags: int, items: list[tuple[bytes, bytes]], *, bucket: bool = False) -> Child:
    pgid, position = _current_page(file), len(items) * bbolt.ELEMENT_SIZE
    elements, contents = [], []
    for number, (name, value) in enumerate(items):
        elements.append(bbolt.LEAF_ELEMENT.pack(bucket, position - number * bbolt.ELEMENT_SIZE, len(name), len(value)))
        contents += [name, value]
        position += len(name) + len(value)
    overflow = (_HEADER.size + position - 1) // PAGE
    _write_padded(file, _HEADER.pack(pgid, flags, len(items), overflow) + b"".join((*elements, *contents)))
    return items[0][0], pgid


def _current_page(file: BinaryIO) -> int:
    return file.tell() // PAGE


def _write_padded(file: BinaryIO, raw: bytes) -> None:
    file.write(raw.ljust(-(-len(raw) // PAGE) * PAGE, b"\0"))
