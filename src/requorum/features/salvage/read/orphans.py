"""Scan the pages that no tree reaches: children of lost branches, freed pages, and pages that were never committed."""

from array import array
from collections.abc import Iterable, Iterator
from itertools import pairwise
from typing import NamedTuple

from requorum.etcd.bolt import bbolt
from requorum.features.salvage import ranges
from requorum.features.salvage.model import START, Gap, main_of
from requorum.features.salvage.read import buckets, leaves, pages, values

Run = tuple[int, bytes, list[leaves.Item], bool]
"""A page id, the bytes from that page on, records that were neighbors in a leaf, and whether they are a whole leaf."""


class Branch(NamedTuple):
    """A branch of the ``key`` bucket, and the keys at which its first and its last child start."""

    pgid: int
    first: bytes
    last: bytes


class Orphans:
    """The page ids of the unreached pages, by what they hold."""

    def __init__(self, file: pages.PageFile, reached: bytearray, damaged: Iterable[int] = ()) -> None:
        self.file = file
        self._torn = sorted(pgid for pgid in damaged if pgid < file.pages and reached[pgid])
        self.roots: list[buckets.Root] = []
        self.leaves, self.others = array("Q"), array("Q")
        self.branches: list[Branch] = []
        self.unexplained = array("Q")
        """Pages that are part of no intact node. They are damaged, or are what is left of a freed leaf."""
        self.blank: set[int] = set()
        self.root_like: set[int] = set()
        """Pages that mention the names in a root page, whether or not they are intact."""
        self.newest = START
        self.end = max(reached.rfind(1) + 1, 2)
        """The page after the last one that is known to have been written."""
        pgid = 2
        while (pgid := reached.find(0, pgid, file.pages)) >= 0:
            pgid += self._classify(pgid)
        limit = max(self.end, file.metas[0].hwm if file.metas else file.pages * file.is_snapshot)
        self.unexplained = array("Q", (n for n in self.unexplained if n < limit or n not in self.blank))
        self.blank = {n for n in self.blank if n < limit}

    def _classify(self, pgid: int) -> int:
        """Record what a page holds, and return the number of pages that this explains."""
        file = self.file
        raw = file.node(pgid)
        kind = pages.kind_of(raw, pgid)
        if kind:
            self.end = max(self.end, pgid + 1)
        elif raw[:32] in (bytes(32), b"\xff" * 32):
            self.blank.add(pgid)
        head = raw[: file.page_size]
        if b"members_removed" in head or b"authRoles" in head:
            self.root_like.add(pgid)
        keys, _ = pages.branch(raw, pgid)
        items = leaves.read(file, raw, pgid) if kind == bbolt.LEAF else []
        explained, used = True, 0
        if good := [item for item in items if item.verdict != values.DAMAGED]:
            self.leaves.append(pgid)
            self.newest = max([self.newest, *(item.key[:17] for item in good if item.name or _is_plausible(good))])
            if len(good) == len(items):
                return -(-items[-1].end // file.page_size)
            explained = False
        elif keys[:1] == [b"alarm"] or (kind == bbolt.LEAF and pages.elements(raw, 1)):
            root = buckets.read_root(file, pgid)
            if root.whole and "auth" in root.buckets:  # otherwise it may be one leaf of a larger root
                self.roots.append(root)
            own = pages.elements(raw, 1) if root.whole else None
            used = own[-1][2] if own else 0
        elif keys:
            self.branches += [Branch(pgid, keys[0][:17], keys[-1][:17])] if leaves.KEY.fullmatch(keys[-1]) else []
        elif kind == bbolt.LEAF and (found := pages.elements(raw)):
            self.others.append(pgid)
            explained, used = not leaves.KEY.match(raw, found[0][0]), found[-1][2]
        else:
            explained = kind == bbolt.FREELIST
        # A torn write leaves the end of the leaf that the page held before.
        if not explained or values.RECORD_START.search(head, used):
            self.unexplained.append(pgid)
        return 1

    def runs(self) -> Iterator[Run]:
        """Yield the records of the leaves, and then those of the damaged pages."""
        for pgid in self.leaves:
            raw = self.file.node(pgid)
            items = leaves.read(self.file, raw, pgid)
            for run in _neighbors([item for item in items if item.verdict != values.DAMAGED]):
                yield pgid, raw, run, len(run) == len(items)
        yield from self._carved()

    def search_fragments(self) -> None:
        """Raise ``newest`` to the records on damaged pages."""
        for _, _, run, _ in self._carved():
            self.newest = max(self.newest, run[-1].key[:17] if len(run[-1].key) == 17 or _is_plausible(run) else START)

    def _carved(self) -> Iterator[Run]:
        size = self.file.page_size
        # A misdirected write can put a leaf in place of a meta page.
        spans = [[slot, slot + 1] for slot in (0, 1) if self.file.read(slot * size + 8, 2) == b"\2\0"]
        for pgid in self.unexplained:
            if spans and spans[-1][1] == pgid and (pgid - spans[-1][0]) * size < pages.MAX_NODE_BYTES:
                spans[-1][1] += 1
            else:
                spans.append([pgid, pgid + 1])
        for first, stop in spans:
            raw = self.file.read(first * size, (stop - first) * size)
            for run in _neighbors(list(leaves.carve(self.file, raw, first))):
                yield first, raw, run, False
        for pgid in self._torn:  # the rest of a torn leaf can be a part of another leaf
            raw = self.file.node(pgid)
            own = {start for start, _, _ in pages.elements(raw) or ()}
            foreign = [item for item in leaves.carve(self.file, raw, pgid) if item.start not in own] if own else []
            for run in _neighbors(foreign):
                yield pgid, raw, run, False

    def equal_roots(self, root: buckets.Root) -> list[int]:
        """Return the page ids of ``root`` and of the other roots that seem to be of the same transaction."""
        equal = [other.pgid for other in self.roots if (other.meta, other.last) == (root.meta, root.last)]
        return [*dict.fromkeys([root.pgid, *equal])]

    def lists_after(self, last: bytes, compact: int) -> bool:
        """Return whether a branch lists a child after revision key ``last`` and after compact revision ``compact``."""
        return any(branch.last > last and main_of(branch.last) > compact for branch in self.branches)

    def links(self, whole: dict[int, bytes]) -> Iterator[Gap]:
        """Yield the ranges between leaves that a branch lists as neighbors, which therefore hold no record.

        ``whole`` has the first and last key of each intact leaf, joined, by page id.
        """
        for pgid, _, _ in self.branches:
            keys, children = pages.branch(self.file.node(pgid), pgid)
            for (first, following), child in zip(pairwise(keys), children, strict=False):
                ends = whole.get(child)
                if ends and ends[:17] == first[:17] and ranges.follows(ends[17:], following, 0):
                    yield Gap(ranges.after(ends[17:]), following[:17])


def _is_plausible(items: list[leaves.Item]) -> bool:
    """Return whether the last key continues the one before it. Nothing else confirms the revision of a deletion."""
    return len(items) > 1 and ranges.follows(items[-2].key, items[-1].key, 0)


def _neighbors(items: list[leaves.Item]) -> Iterator[list[leaves.Item]]:
    start = 0
    for stop in range(1, len(items) + 1):
        if stop == len(items) or items[stop - 1].end != items[stop].start:
            yield items[start:stop]
            start = stop
