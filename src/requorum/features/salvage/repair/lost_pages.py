"""Guess the bytes of a snapshot's damaged pages from the salvaged records, so that its SHA-256 can be checked.

Checking a guess reads the whole file. Only a matching SHA-256 confirms it.
"""

from bisect import bisect_right
from collections.abc import Iterable, Iterator
from itertools import islice, product

from requorum.etcd.bolt import bbolt
from requorum.etcd.bolt.layout import encode_branch, encode_leaf, encode_page
from requorum.features.salvage import ranges
from requorum.features.salvage.model import END, START
from requorum.features.salvage.read import buckets, leaves, pages
from requorum.features.salvage.read.remains import DbRemains

_MAX_GUESSES = 4
_MAX_BYTES = 4 << 20
"""The limit on the damaged pages, without their overflow pages. The guesses stay in memory."""
_MAX_STEPS = 1 << 13
"""The limit on the search for a branch's children."""

_Node = tuple[bytes, bytes, int]
"""A page's first key, the last revision key under it, and its id."""


def guesses(db: DbRemains) -> Iterator[dict[int, bytes]]:
    """Yield possible contents of all damaged pages other than the meta pages, by page id."""
    file, damaged = db.file, db.damage.keys() - {0, 1}
    if not damaged or max(damaged) >= file.pages or len(damaged) * file.page_size > _MAX_BYTES:
        return
    options, levels = dict[int, list[bytes]](), _orphans(db)
    for name, bucket in db.basis.root.buckets.items():
        for slot in file.slots(bucket.root, set()) if bucket.root else ():
            if slot.pgid in damaged and name == "key":
                records = db.records(slot.first or START, slot.high or END)
                options[slot.pgid] = [*_leaf(file, slot, records), *_branches(db, slot, levels)]
            elif slot.pgid in damaged:
                items = sorted(item for item in db.buckets[name].items() if buckets.in_slot(slot, item[0]))
                options[slot.pgid] = [*_leaf(file, slot, items)]
    for meta in file.metas[:1]:
        if meta.freelist in damaged:  # etcd stores no freelist, and requorum an empty one
            options[meta.freelist] = [encode_page(meta.freelist, bbolt.FREELIST, 0, b"", file.page_size)]
    if options.keys() == damaged:
        for choice in islice(product(*options.values()), _MAX_GUESSES):
            yield dict(zip(options, choice, strict=True))


def _leaf(file: pages.PageFile, slot: pages.Slot, items: Iterable[tuple[bytes, bytes]]) -> Iterator[bytes]:
    """Yield the leaf that holds ``items``, unless bbolt would have split it."""
    held, size = [], bbolt.HEADER_SIZE
    for key, value in items:
        held.append((key, value))
        size += bbolt.ELEMENT_SIZE + len(key) + len(value)
        if len(held) > pages.MAX_UNSPLIT and size > file.page_size:
            return
    yield encode_page(slot.pgid, bbolt.LEAF, len(held), encode_leaf(held), file.page_size)


def _orphans(db: DbRemains) -> tuple[list[_Node], list[_Node]]:
    """Return the branches and the leaves outside the tree, each in key order."""
    file, scan = db.file, db.orphans
    branches = [
        (first, buckets.last_key(file, pgid) or END, pgid)
        for pgid, _, _ in scan.branches
        for first in pages.branch(file.node(pgid), pgid)[0][:1]
    ]
    found = ((pgid, leaves.read(file, file.node(pgid), pgid)) for pgid in scan.leaves)
    return sorted(branches), sorted((items[0].key, items[-1].key[:17], pgid) for pgid, items in found if items)


def _branches(db: DbRemains, slot: pages.Slot, levels: Iterable[list[_Node]]) -> Iterator[bytes]:
    """Yield branches whose children are nodes of one level, and hold all records of ``slot``."""
    high = slot.high or END
    first = next(db.records(slot.first or START, high), None)
    for nodes in levels:
        for children in islice(_tilings(db, nodes, first.key, high), _MAX_GUESSES) if first else ():
            yield encode_page(slot.pgid, bbolt.BRANCH, len(children), encode_branch(children), db.file.page_size)


def _tilings(db: DbRemains, nodes: list[_Node], first: bytes, high: bytes) -> Iterator[list[tuple[bytes, int]]]:
    """Yield sequences of ``nodes`` that fit in a branch, and hold each record in [``first``, ``high``) once."""
    todo, capacity = [(first, list[tuple[bytes, int]]())], db.file.page_size // (bbolt.ELEMENT_SIZE + 17)
    for _ in range(_MAX_STEPS):
        if not todo:
            return
        key, children = todo.pop()
        for start, last, pgid in nodes[bisect_right(nodes, (key,)) : bisect_right(nodes, (key, high))]:
            following = next(db.records(ranges.after(last), high), None)
            if following and len(children) < capacity:
                todo.append((following.key, [*children, (start, pgid)]))
            elif children and not following:
                yield [*children, (start, pgid)]
