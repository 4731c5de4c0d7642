"""Write a bbolt file and its SHA-256 trailer in one sequential pass.

The meta pages come first and name the last page, so the layout is computed before any record is read.
"""

import hashlib
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from itertools import groupby
from typing import BinaryIO

from requorum.etcdfiles import faults
from requorum.etcdfiles.bolt import bbolt
from requorum.etcdfiles.bolt.bbolt import ELEMENT_SIZE, HEADER_SIZE
from requorum.etcdfiles.bolt.layout import FIRST_PAGE, Layout, encode_leaf, encode_page, fill
from requorum.etcdfiles.mvcc.dbfile import LOSS_MARK, LOSS_MARK_OFFSET
from requorum.salvage.read.pieces import Piece, Pieces

_BATCH_BYTES = 4 << 20
_BATCHES_IN_FLIGHT = 8


def write(
    output: BinaryIO,
    page_size: int,
    pieces: Pieces,
    load: Callable[[Piece], bytes],
    buckets: Mapping[str, Mapping[bytes, bytes]],
    *,
    lacks_records: bool,
) -> str:
    """Write a snapshot, and return its trailer in hexadecimal. ``load`` is called once for each piece, in order."""
    layout = Layout(page_size)
    headers = {b"key": layout.bucket([(g[0].key, layout.reserve(_size(g))) for g in _leaves(pieces, page_size)])}
    for name in sorted(buckets):
        headers[name.encode("latin-1")] = layout.small_bucket(sorted(buckets[name].items()))
    head = layout.finish(headers)
    if lacks_records:
        head = head[:LOSS_MARK_OFFSET] + LOSS_MARK + head[LOSS_MARK_OFFSET + len(LOSS_MARK) :]

    def content() -> Iterator[bytes]:
        yield head
        pgid = FIRST_PAGE
        for group in _leaves(pieces, page_size):
            if group[0].elements:
                page = encode_page(
                    pgid, bbolt.LEAF, group[0].elements, memoryview(load(group[0]))[HEADER_SIZE:], page_size
                )
            else:
                items = [(piece.key, load(piece)[piece.key_size :]) for piece in group]
                page = encode_page(pgid, bbolt.LEAF, len(items), encode_leaf(items), page_size)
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
        for batch in fill(pages, len, _BATCH_BYTES):
            pending.append(thread.submit(store, b"".join(batch)))
            if len(pending) > _BATCHES_IN_FLIGHT:
                pending.popleft().result()
        for future in pending:
            future.result()
    output.write(digest.digest())
    return digest.hexdigest()


def _leaves(pieces: Pieces, page_size: int) -> Iterator[list[Piece]]:
    for whole, run in groupby(pieces, key=lambda piece: piece.elements > 0):
        if whole:
            yield from ([piece] for piece in run)
        else:
            yield from fill(run, lambda piece: piece.size, page_size)


def _size(leaf: list[Piece]) -> int:
    return leaf[0].size if leaf[0].elements else HEADER_SIZE + sum(ELEMENT_SIZE + piece.size for piece in leaf)
