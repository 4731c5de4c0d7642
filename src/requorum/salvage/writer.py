"""Write a bbolt file and its SHA-256 trailer in one sequential pass.

The meta pages come first and name the last page, so the layout is computed before any record is read.
"""

import hashlib
import struct
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from itertools import groupby
from typing import BinaryIO, TypeVar

from requorum.etcdfiles import checksum, faults
from requorum.etcdfiles.bolt import bbolt
from requorum.etcdfiles.bolt.bbolt import ELEMENT_SIZE, HEADER, HEADER_SIZE
from requorum.salvage.pieces import Piece, Pieces

_FREELIST_PAGE = 2
_BATCH_BYTES = 4 << 20
_BATCHES_IN_FLIGHT = 3
_T = TypeVar("_T")
_Child = tuple[bytes, int]


class _Layout:
    """Assigns page ids, and holds the pages that follow the leaves of the ``key`` bucket."""

    def __init__(self, page_size: int) -> None:
        self.page_size = page_size
        self.next = _FREELIST_PAGE + 1
        self.tail: list[bytes] = []

    def reserve(self, size: int) -> int:
        pgid = self.next
        self.next += -(-size // self.page_size)
        return pgid

    def add(self, flags: int, count: int, body: bytes) -> int:
        pgid = self.reserve(HEADER_SIZE + len(body))
        self.tail.append(_page(pgid, flags, count, body, self.page_size))
        return pgid

    def bucket(self, level: list[_Child]) -> bytes:
        """Add the branches above the leaves ``level``, and return the bucket's header."""
        if not level:
            return _inline([])
        while len(level) > 1:
            groups = list(_fill(level, lambda child: len(child[0]), self.page_size))
            if len(groups[-1]) == 1:  # bbolt asserts that a branch has two children when it rebalances
                groups[-2:] = [groups[-2] + groups[-1]]
            level = [(group[0][0], self.add(bbolt.BRANCH, len(group), _branch(group))) for group in groups]
        return struct.pack("<QQ", level[0][1], 0)

    def small_bucket(self, items: list[tuple[bytes, bytes]]) -> bytes:
        if sum(ELEMENT_SIZE + len(key) + len(value) for key, value in items) + HEADER_SIZE <= self.page_size // 4:
            return _inline(items)
        groups = _fill(items, lambda item: len(item[0]) + len(item[1]), self.page_size)
        return self.bucket([(group[0][0], self.add(bbolt.LEAF, len(group), _leaf(group))) for group in groups])


def write(
    output: BinaryIO,
    page_size: int,
    pieces: Pieces,
    load: Callable[[Piece], bytes],
    buckets: Mapping[str, Mapping[bytes, bytes]],
) -> str:
    """Write a snapshot, and return its trailer in hexadecimal. ``load`` is called once for each piece, in order."""
    layout = _Layout(page_size)
    headers = {b"key": layout.bucket([(g[0].key, layout.reserve(_size(g))) for g in _leaves(pieces, page_size)])}
    for name in sorted(buckets):
        headers[name.encode("latin-1")] = layout.small_bucket(sorted(buckets[name].items()))
    root = layout.add(bbolt.LEAF, len(headers), _leaf(sorted(headers.items()), flags=1))

    def content() -> Iterator[bytes]:
        for slot in (0, 1):
            fields = (bbolt.MAGIC, bbolt.VERSION, page_size, 0, root, 0, _FREELIST_PAGE, layout.next, slot + 2)
            meta = struct.pack("<IIIIQQQQQ", *fields)
            yield _page(slot, bbolt.META, 0, meta + struct.pack("<Q", checksum.fnv1a64(meta)), page_size)
        yield _page(_FREELIST_PAGE, bbolt.FREELIST, 0, b"", page_size)
        pgid = _FREELIST_PAGE + 1
        for group in _leaves(pieces, page_size):
            if group[0].elements:
                page = _page(pgid, bbolt.LEAF, group[0].elements, memoryview(load(group[0]))[HEADER_SIZE:], page_size)
            else:
                items = [(piece.key, load(piece)[piece.key_size :]) for piece in group]
                page = _page(pgid, bbolt.LEAF, len(items), _leaf(items), page_size)
            pgid += len(page) // page_size
            yield page
        yield from layout.tail

    return _stream(output, content())


def _stream(output: BinaryIO, pages: Iterable[bytes]) -> str:
    """Hash and write ``pages`` in a second thread. Both calls release the GIL."""
    digest = hashlib.sha256()

    def store(data: bytes) -> None:
        digest.update(data)
        offset = output.tell()
        output.write(data)
        faults.advise(output.fileno(), "DONTNEED", offset, len(data))  # starts writeback, so fsync has little to do

    with ThreadPoolExecutor(1) as thread:
        pending: deque[Future[None]] = deque()
        for batch in _fill(pages, len, _BATCH_BYTES):
            pending.append(thread.submit(store, b"".join(batch)))
            if len(pending) > _BATCHES_IN_FLIGHT:
                pending.popleft().result()
        for future in pending:
            future.result()
    output.write(digest.digest())
    return digest.hexdigest()


def _fill(items: Iterable[_T], size_of: Callable[[_T], int], capacity: int) -> Iterator[list[_T]]:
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


def _leaves(pieces: Pieces, page_size: int) -> Iterator[list[Piece]]:
    for whole, run in groupby(pieces.between(), key=lambda piece: piece.elements > 0):
        if whole:
            yield from ([piece] for piece in run)
        else:
            yield from _fill(run, lambda piece: piece.size, page_size)


def _size(leaf: list[Piece]) -> int:
    return leaf[0].size if leaf[0].elements else HEADER_SIZE + sum(ELEMENT_SIZE + piece.size for piece in leaf)


def _page(pgid: int, flags: int, count: int, body: bytes | memoryview, page_size: int) -> bytes:
    size = HEADER_SIZE + len(body)
    return b"".join((HEADER.pack(pgid, flags, count, (size - 1) // page_size), body, bytes(-size % page_size)))


def _inline(items: Sequence[tuple[bytes, bytes]]) -> bytes:
    return bytes(16) + HEADER.pack(0, bbolt.LEAF, len(items), 0) + _leaf(items)


def _leaf(items: Sequence[tuple[bytes, bytes]], flags: int = 0) -> bytes:
    table, position = [], len(items) * ELEMENT_SIZE
    for key, value in items:
        table.append(bbolt.LEAF_ELEMENT.pack(flags, position, len(key), len(value)))
        position += len(key) + len(value) - ELEMENT_SIZE
    return b"".join(table + [part for item in items for part in item])


def _branch(children: Sequence[_Child]) -> bytes:
    table, position = [], len(children) * ELEMENT_SIZE
    for key, pgid in children:
        table.append(bbolt.BRANCH_ELEMENT.pack(position, len(key), pgid))
        position += len(key) - ELEMENT_SIZE
    return b"".join(table + [key for key, _ in children])
