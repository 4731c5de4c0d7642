"""Lay out and encode the pages of a new bbolt file."""

from __future__ import annotations

import struct
from typing import Callable, Iterable, Iterator, Mapping, Sequence, Tuple, TypeVar

from requorum.etcd import checksum
from requorum.etcd.bolt import bbolt
from requorum.etcd.bolt.bbolt import ELEMENT_SIZE, HEADER, HEADER_SIZE

_FREELIST_PAGE = 2
NO_FREELIST = (1 << 64) - 1
FIRST_PAGE = 3
_T = TypeVar("_T")
_Child = Tuple[bytes, int]


class Layout:
    """Assigns page ids, and holds the pages that follow the leaves of the ``key`` bucket."""

    def __init__(self, page_size: int, first: int = FIRST_PAGE) -> None:
        self.page_size = page_size
        self.next = first
        self.tail: list[bytes] = []

    def reserve(self, size: int) -> int:
        pgid = self.next
        self.next += -(-size // self.page_size)
        return pgid

    def add(self, flags: int, count: int, body: bytes) -> int:
        pgid = self.reserve(HEADER_SIZE + len(body))
        self.tail.append(encode_page(pgid, flags, count, body, self.page_size))
        return pgid

    def bucket(self, level: list[_Child]) -> bytes:
        """Add the branches above the leaves ``level``, and return the bucket's header."""
        if not level:
            return _inline([])
        while len(level) > 1:
            groups = list(fill(level, lambda child: len(child[0]), self.page_size))
            if len(groups[-1]) == 1:  # bbolt asserts that a branch has two children when it rebalances
                groups[-2:] = [groups[-2] + groups[-1]]
            level = [(group[0][0], self.add(bbolt.BRANCH, len(group), encode_branch(group))) for group in groups]
        return struct.pack("<QQ", level[0][1], 0)

    def small_bucket(self, items: list[tuple[bytes, bytes]]) -> bytes:
        if sum(ELEMENT_SIZE + len(key) + len(value) for key, value in items) + HEADER_SIZE <= self.page_size // 4:
            return _inline(items)
        groups = fill(items, lambda item: len(item[0]) + len(item[1]), self.page_size)
        return self.bucket([(group[0][0], self.add(bbolt.LEAF, len(group), encode_leaf(group))) for group in groups])

    def finish(self, headers: Mapping[bytes, bytes]) -> bytes:
        """Add the root page for the buckets' ``headers``, and return the pages before :data:`FIRST_PAGE`."""
        metas = self.meta_pages(self.add_root(headers), _FREELIST_PAGE, 2)
        return metas + encode_page(_FREELIST_PAGE, bbolt.FREELIST, 0, b"", self.page_size)

    def add_root(self, headers: Mapping[bytes, bytes]) -> int:
        """Add the page that lists the buckets' ``headers``, and return its ID."""
        return self.add(bbolt.LEAF, len(headers), encode_leaf(sorted(headers.items()), flags=1))

    def meta_pages(self, root: int, freelist: int, even_txid: int) -> bytes:
        """Return both meta pages, for transaction ``even_txid`` and the next. Add all other pages first."""
        pages = b""
        for slot in (0, 1):
            fields = (bbolt.MAGIC, bbolt.VERSION, self.page_size, 0, root, 0, freelist, self.next, even_txid + slot)
            meta = struct.pack("<IIIIQQQQQ", *fields)
            pages += encode_page(slot, bbolt.META, 0, meta + struct.pack("<Q", checksum.fnv1a64(meta)), self.page_size)
        return pages


def fill(items: Iterable[_T], size_of: Callable[[_T], int], capacity: int) -> Iterator[list[_T]]:
    """Group items into pages of ``capacity`` bytes. Every group but the last has at least two items."""
    group: list[_T] = []
    used = HEADER_SIZE
    for item in items:
        size = ELEMENT_SIZE + size_of(item)
        if len(group) > 1 and used + size > capacity:
            yield group
            group, used = [], HEADER_SIZE
        group.append(item)
        used += size
    if group:
        yield group


def encode_page(pgid: int, flags: int, count: int, body: bytes | memoryview, page_size: int) -> bytes:
    size = HEADER_SIZE + len(body)
    return b"".join((HEADER.pack(pgid, flags, count, (size - 1) // page_size), body, bytes(-size % page_size)))


def _inline(items: Sequence[tuple[bytes, bytes]]) -> bytes:
    return bytes(16) + HEADER.pack(0, bbolt.LEAF, len(items), 0) + encode_leaf(items)


def encode_leaf(items: Sequence[tuple[bytes, bytes]], flags: int = 0) -> bytes:
    table, position = [], len(items) * ELEMENT_SIZE
    for key, value in items:
        table.append(bbolt.LEAF_ELEMENT.pack(flags, position, len(key), len(value)))
        position += len(key) + len(value) - ELEMENT_SIZE
    return b"".join(table + [part for item in items for part in item])


def encode_branch(children: Sequence[_Child]) -> bytes:
    table, position = [], len(children) * ELEMENT_SIZE
    for key, pgid in children:
        table.append(bbolt.BRANCH_ELEMENT.pack(position, len(key), pgid))
        position += len(key) - ELEMENT_SIZE
    return b"".join(table + [key for key, _ in children])
