"""Read the records that remain in a damaged db, without relying on its tree or meta pages.

Freed pages are read too, because a revision's record never changes. The result is incomplete and has duplicates, so it
is only evidence about other dbs.
"""

import contextlib
import os
from typing import Iterator, List, Tuple

from requorum.etcd import messages
from requorum.etcd.bolt import bbolt
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.mvcc import dbfile
from requorum.etcd.protowire import WireError

MAX_LEAF_BYTES = 64 << 20
ZEROED = bytes(64)
"""A value that contains this may extend into a zeroed sector."""

Change = Tuple[int, int, bool, messages.KeyValue]
"""(main revision, sub revision, is tombstone, record)"""


def read_puts(path: str) -> Iterator[Change]:
    """Yield the puts in well-formed leaves, in file order."""
    for _, leaf in read_leaves(path):
        yield from _puts_in(leaf)


def read_leaves(path: str, skip: bytes = b"") -> Iterator[Tuple[int, bbolt.Page]]:
    """Yield each leaf with its file offset. Stop at an I/O error, to spare a failing disk.

    ``skip`` has one flag per page.
    """
    size = os.sysconf("SC_PAGE_SIZE")  # bbolt's default
    with contextlib.suppress(EtcdFileError), bbolt.Bolt(path) as bolt:
        size = bolt.meta.page_size
    with contextlib.suppress(OSError), open(os.open(path, os.O_RDONLY | os.O_NONBLOCK), "rb") as file:
        fd = file.fileno()
        file_size = os.fstat(fd).st_size
        for pgid in range(2, file_size // size) if file_size <= bbolt.MAX_FILE_BYTES else ():
            if pgid < len(skip) and skip[pgid]:
                continue
            header = os.pread(fd, bbolt.HEADER_SIZE, pgid * size).ljust(bbolt.HEADER_SIZE, b"\0")
            stored_pgid, flags, count, overflow = bbolt.HEADER.unpack(header)
            if stored_pgid == pgid and flags == bbolt.LEAF and overflow * size < MAX_LEAF_BYTES:
                data = os.pread(fd, (overflow + 1) * size, pgid * size)
                if bbolt.HEADER_SIZE + count * bbolt.ELEMENT_SIZE <= len(data) and not _was_reused(data, pgid, size):
                    yield pgid * size, bbolt.Page(pgid, flags, count, overflow, data)


def _was_reused(data: bytes, pgid: int, size: int) -> bool:
    """Return whether another page has overwritten one of a freed leaf's overflow pages."""
    return any(bbolt.HEADER.unpack_from(data, page * size)[0] == pgid + page for page in range(1, len(data) // size))


def _puts_in(leaf: bbolt.Page) -> List[Change]:
    """Return a leaf's puts, or nothing if the leaf is malformed or belongs to another bucket."""
    puts: List[Change] = []
    try:
        for item in bbolt.leaf_items(leaf):
            main, sub, tombstone = dbfile.parse_revision(item.key)
            record = messages.decode_key_value(item.value)
            if not tombstone and record.mod_revision == main and ZEROED not in record.value:
                puts.append((main, sub, tombstone, record))
    except (bbolt.BadPage, WireError):
        return []
    return puts
