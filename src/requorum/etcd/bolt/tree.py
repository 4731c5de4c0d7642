"""Walk and validate all leaves of a bbolt tree in key order, continuing past damage.

The checks match bbolt's ``tx.Check``. Each page must be referenced once, be in bounds, have the right type, and have
sorted keys within its parent's range. Unreadable pages are recorded and skipped, so they do not hide later damage.
"""

import operator
from typing import Iterator, List, NamedTuple, Optional, Sequence, Tuple

from requorum.etcd.bolt import bbolt
from requorum.etcd.bolt.bbolt import BadPage, Bolt, Bucket, Page
from requorum.etcd.bolt.leaves import Items, Leaves, Spans, read_valid_siblings
from requorum.etcd.faults import Damage

MAX_DAMAGE = 200
"""The maximum number of damaged locations to report for one file."""
SUBTREES_PER_PART = 16
"""The target number of subtrees per process when a db is read in parallel. Many small subtrees balance the load."""


class Subtree(NamedTuple):
    """The root page of a subtree and its allowed key range, [``low``, ``high``). None means unbounded."""

    pgid: int
    low: Optional[bytes]
    high: Optional[bytes]
    depth: int


def is_ascending(keys: List[bytes]) -> bool:
    """Return whether the keys are in strictly ascending order."""
    return all(map(operator.lt, keys, keys[1:]))


def _subtrees(pgids: Sequence[int], bounds: Sequence[Optional[bytes]], depth: int) -> List[Subtree]:
    return [Subtree(pgid, low, high, depth) for pgid, low, high in zip(pgids, bounds, bounds[1:])]


class Tree:
    """A walker over one transaction's page tree that tracks the pages visited and the damage found."""

    def __init__(self, bolt: Bolt) -> None:
        self.bolt = bolt
        self.damage: List[Damage] = []
        self.visited = bytearray(min(bolt.meta.hwm, bolt.file_size // bolt.meta.page_size + 1))

    def report(self, pgid: int, kind: str, detail: str) -> None:
        """Record damage to page ``pgid``."""
        self.report_at(pgid * self.bolt.meta.page_size, kind, detail)

    def report_at(self, offset: int, kind: str, detail: str) -> None:
        """Record damage at a byte offset in the file."""
        if len(self.damage) < MAX_DAMAGE:
            self.damage.append(Damage(self.bolt.path, offset, kind, detail))

    def leaves(self, bucket: Bucket) -> Iterator[Leaves]:
        """Yield a bucket's validated leaves in key order. Damaged subtrees are recorded and skipped."""
        if bucket.inline is not None:
            leaf = self.validate_leaf(bucket.inline, None, None)
            if leaf is not None:
                yield leaf
            return
        yield from self.subtree_leaves([Subtree(bucket.root, None, None, 0)])

    def subtree_leaves(self, subtrees: Sequence[Subtree]) -> Iterator[Leaves]:
        """Yield the validated leaves of consecutive subtrees in key order. Damaged subtrees are recorded and skipped."""
        todo = list(reversed(subtrees))
        while todo:
            subtree = todo.pop()
            try:
                page = self.visit(subtree.pgid)
                if page.flags == bbolt.LEAF:
                    leaf = self.validate_leaf(page, subtree.low, subtree.high)
                    if leaf is not None:
                        yield leaf
                    continue
                pgids, bounds = self._branch(page, subtree)
            except BadPage as err:
                self.report(err.pgid, err.kind, err.why)
                continue
            done = 0
            if not self.damage:  # on a failing disk, each further attempt at a bad sector can take many seconds
                done = yield from read_valid_siblings(self.bolt, self.visited, pgids, bounds)
            todo += reversed(_subtrees(pgids[done:], bounds[done:], subtree.depth + 1))

    def leaf_places(self, bucket: Bucket) -> Iterator[Tuple[Subtree, int]]:
        """Yield the place and the overflow count of each leaf in key order, reading only the leaves' headers.

        An inline bucket has no such page. Raises BadPage at the first damage.
        """
        todo = [Subtree(bucket.root, None, None, 0)] if bucket.inline is None else []
        while todo:
            subtree = todo.pop()
            flags, overflow = self.bolt.header(subtree.pgid)
            if flags == bbolt.LEAF:
                self._mark(subtree.pgid, overflow)
                yield subtree, overflow
                continue
            todo += reversed(self.children(self.visit(subtree.pgid), subtree))
            if self.damage:
                raise BadPage(subtree.pgid, self.damage[-1].detail)

    def children(self, page: Page, subtree: Subtree) -> List[Subtree]:
        """Return the child subtrees of a branch page. Raises BadPage if the page is invalid."""
        return _subtrees(*self._branch(page, subtree), subtree.depth + 1)

    def _branch(self, page: Page, subtree: Subtree) -> Tuple[List[int], List[Optional[bytes]]]:
        """Return the page ids of a branch's children, and the keys that bound their ranges.

        Raises BadPage if the page is malformed or the tree is too deep.
        """
        if subtree.depth == bbolt.MAX_DEPTH:
            raise BadPage(subtree.pgid, f"the page tree is more than {bbolt.MAX_DEPTH} levels deep")
        first_keys, pgids = bbolt.branch_columns(page)
        too_low = subtree.low is not None and first_keys[0] < subtree.low
        too_high = subtree.high is not None and first_keys[-1] >= subtree.high
        if too_low or too_high or not is_ascending(first_keys):
            self.report(subtree.pgid, "page", "the page's keys are out of order")
        low = None if subtree.low is None else first_keys[0]  # the leftmost child also holds any smaller keys
        return pgids, [low, *first_keys[1:], subtree.high]

    def split(self, bucket: Bucket, parts: int) -> List[List[Subtree]]:
        """Split a bucket into ``parts`` lists of subtrees, in key order and of roughly equal size.

        Only the branches above the subtrees are marked as visited. Raises BadPage if the tree is damaged or too small.
        """
        level = [Subtree(bucket.root, None, None, 0)]
        while bucket.inline is None and len(level) < parts * SUBTREES_PER_PART:
            if self.bolt.page(level[0].pgid).flags == bbolt.LEAF:
                break
            pages = [(self.visit(subtree.pgid), subtree) for subtree in level]
            if any(page.flags == bbolt.LEAF for page, _ in pages):
                raise BadPage(bucket.root, "the leaf pages are not all at the same depth")
            level = [child for page, subtree in pages for child in self.children(page, subtree)]
        if len(level) < parts or self.damage:
            raise BadPage(bucket.root, "the page tree cannot be split into subtrees because it is damaged or too small")
        ends = [len(level) * part // parts for part in range(parts + 1)]
        return [level[begin:end] for begin, end in zip(ends, ends[1:])]

    def join(self, visited: bytes) -> bool:
        """Merge in the pages visited by another walk of the same file. Return False if both walks visited the same page."""
        union = int.from_bytes(self.visited, "big") | int.from_bytes(visited, "big")
        joined = union.to_bytes(len(self.visited), "big")
        disjoint = self.visited.count(1) + visited.count(1) == joined.count(1)
        self.visited[:] = joined
        return disjoint

    def visit(self, pgid: int) -> Page:
        """Read a page and mark it as visited. Raises BadPage if it was already visited."""
        page = self.bolt.page(pgid)
        self._mark(pgid, page.overflow)
        return page

    def _mark(self, pgid: int, overflow: int) -> None:
        end = pgid + overflow + 1
        if self.visited.find(1, pgid, end) >= 0:
            raise BadPage(pgid, "the page is referenced more than once")
        self.visited[pgid:end] = b"\1" * (end - pgid)

    def validate_leaf(self, page: Page, low: Optional[bytes], high: Optional[bytes]) -> Optional[Leaves]:
        """Return a leaf's items, or report damage and return None if the leaf is invalid.

        The items must fit in the page, and their keys must be sorted and within [low, high).
        """
        raw, offset = page.data, bbolt.HEADER_SIZE
        limit, last = len(raw), b""
        items: Items = []
        spans: Spans = []
        buckets = []
        elements = raw[offset : offset + page.elements * bbolt.ELEMENT_SIZE]
        for flags, pos, ksize, vsize in bbolt.LEAF_ELEMENT.iter_unpack(elements):
            start = offset + pos
            middle = start + ksize
            end = middle + vsize
            if end > limit:
                self.report(page.pgid, "page", "a key or value extends past the end of the page")
                return None
            key = raw[start:middle]
            if key <= last and items:
                self.report(page.pgid, "page", "the page's keys are out of order")
                return None
            if flags & 1:
                buckets.append(len(items))
            items.append((key, middle, end))
            begin = spans.pop()[1] if spans and spans[-1][2] == start else start
            spans.append((page.pgid, begin, end))
            last = key
            offset += bbolt.ELEMENT_SIZE
        if items and ((low is not None and items[0][0] < low) or (high is not None and last >= high)):
            self.report(page.pgid, "page", "the page has keys outside the range that its parent assigns to it")
            return None
        return Leaves(raw, items, spans, buckets)
