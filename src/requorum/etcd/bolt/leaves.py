"""The fast path for reading undamaged sibling leaves of a bbolt tree.

To reduce Python's overhead per leaf, :func:`read_valid_siblings` reads neighboring leaves with one system call and
checks them in one loop. At the first leaf that it cannot validate, :class:`requorum.etcd.bolt.tree.Tree` takes
over page by page and reports any damage. The fast path must never accept a leaf that Tree rejects.
"""

import os
from typing import Generator, List, NamedTuple, Optional, Sequence, Tuple

from requorum.etcd.bolt.bbolt import ELEMENT_SIZE, HEADER, HEADER_SIZE, LEAF, LEAF_ELEMENT, Bolt

WINDOW_BYTES = 256 << 10
"""The approximate maximum size of one read, chosen so that the data stays in the CPU cache until it is hashed."""
GAP_PAGES = 3
"""Leaves are read together only if at most this many pages lie between them. Otherwise, two reads are cheaper."""

Items = List[Tuple[bytes, int, int]]
"""Leaf items as (key, value start offset, value end offset). In the buffer, each key directly precedes its value."""
Spans = List[Tuple[int, int, int]]
"""Contiguous byte ranges of keys and values, in key order, as (page id, start offset, end offset)."""


class Leaves(NamedTuple):
    """The keys and values of consecutive validated leaf pages.

    - ``items``: each key, with the offsets of its value in the buffer ``data``.
    - ``buckets``: the positions in ``items`` that hold a nested bucket instead of a value.
    """

    data: bytes
    items: Items
    spans: Spans
    buckets: Sequence[int] = ()

    def pgid_at(self, offset: int) -> int:
        """Return the page id of the item whose value begins at ``offset``."""
        return next(pgid for pgid, begin, end in self.spans if begin <= offset <= end)


def read_valid_siblings(
    bolt: Bolt, visited: bytearray, pgids: Sequence[int], bounds: Sequence[Optional[bytes]]
) -> Generator[Leaves, None, int]:
    """Yield the leaf pages ``pgids`` in batches, stopping at the first page that is not a valid leaf.

    The generator returns the number of pages yielded. The keys of ``pgids[n]`` must be at least ``bounds[n]`` and below
    ``bounds[n + 1]``, where None means unbounded. Each yielded page is marked in ``visited``, which has one flag per
    page.
    """
    size = bolt.meta.page_size
    last_page = min(bolt.meta.hwm, bolt.file_size // size)
    max_pages = max(WINDOW_BYTES // size, 1)
    header, elements = HEADER.unpack_from, LEAF_ELEMENT.iter_unpack
    done, total, pages = 0, len(pgids), 1  # a leaf probably has as many pages as the one before
    while done < total:
        first = previous = pgids[done]
        stop = done + 1
        while stop < total and previous < pgids[stop] <= previous + pages + GAP_PAGES and previous - first < max_pages:
            previous = pgids[stop]
            stop += 1
        if first < 2 or previous >= last_page:
            break
        try:
            raw = os.pread(bolt.fd, (previous - first + pages) * size, first * size)
        except OSError:
            break
        if len(raw) < (previous - first + 1) * size:
            break  # a short read, as happens before a bad sector
        items: Items = []
        spans: Spans = []
        valid_items = 0  # the number of items in the leaves that passed
        for pgid in pgids[done:stop]:
            offset = (pgid - first) * size
            header_pgid, flags, count, overflow = header(raw, offset)
            pages = overflow + 1
            end_pgid, limit = pgid + pages, offset + pages * size
            if (
                header_pgid != pgid
                or flags != LEAF
                or not count
                or end_pgid > last_page
                or visited.find(1, pgid, end_pgid) >= 0
            ):
                break
            if limit > len(raw):
                raw += _read(bolt, first * size + len(raw), limit - len(raw))
                if limit > len(raw):
                    break
            offset += HEADER_SIZE
            # bbolt writes the keys and values directly after the element headers, without gaps.
            begin = end = offset + count * ELEMENT_SIZE
            if begin > limit:
                break
            key = b""
            for is_bucket, pos, ksize, vsize in elements(raw[offset:begin]):
                previous_key, middle = key, end + ksize
                if is_bucket or offset + pos != end or middle + vsize > limit:
                    break
                key = raw[end:middle]
                if key <= previous_key:
                    break
                end = middle + vsize
                items.append((key, middle, end))
                offset += ELEMENT_SIZE
            low, high = bounds[done], bounds[done + 1]
            if (
                offset != begin
                or (low is not None and items[valid_items][0] < low)
                or (high is not None and key >= high)
            ):
                break
            visited[pgid:end_pgid] = b"\1" * pages
            spans.append((pgid, begin, end))
            valid_items += count
            done += 1
        if valid_items:
            del items[valid_items:]
            yield Leaves(raw, items, spans)
        if done < stop:
            break
    return done


def _read(bolt: Bolt, offset: int, size: int) -> bytes:
    """Read up to ``size`` bytes at ``offset``. Return empty bytes on an I/O error."""
    try:
        return os.pread(bolt.fd, size, offset)
    except OSError:
        return b""
