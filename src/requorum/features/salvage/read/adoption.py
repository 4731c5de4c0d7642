"""Fill the gaps of a tree from the other pages of the same file.

A revision's record never changes, so any copy will do. Two things need proof: that compaction had not removed the
record, and that it was committed.

An orphan at or below the compact revision may be a freed page. Its put is withheld if another leaf shows that
compaction removed it, and otherwise kept and reported. Records that may belong to an unfinished commit are withheld.

Consecutive revisions alone close no gap, because one transaction can span several leaves.
"""

from collections.abc import Iterator
from itertools import groupby, pairwise

from requorum.features.salvage import ranges
from requorum.features.salvage.model import END, START, Gap, main_of, revision_key
from requorum.features.salvage.read import keytree, leaves, pages, pieces, values
from requorum.features.salvage.read.basis import Basis
from requorum.features.salvage.read.keytree import KeyTree
from requorum.features.salvage.read.orphans import Orphans

_MAX_OTHER_TREES = 4


class Adoption:
    """Adds records to ``tree``, and narrows its gaps."""

    def __init__(self, tree: KeyTree, basis: Basis, scan: Orphans) -> None:
        self.tree, self.basis, self.scan = tree, basis, scan
        self.file, self.root = tree.file, basis.root
        self.index_known = not basis.root_untrusted
        self._uncompacted = revision_key(self.root.compact + 1) if self.root.compact else START

    def run(self) -> None:
        """Take what other transactions' trees hold, and then what orphaned pages hold."""
        root, older = self.root, self.basis.older
        limit = self._committed_limit()
        others = sorted((other for other in self.scan.roots if other != older), key=lambda other: -other.index)
        for other in [*([older] if older else []), *others][:_MAX_OTHER_TREES]:
            same_compaction = other.finished == other.compact == root.compact
            if same_compaction and other.buckets["key"] != root.buckets.get("key") and self.tree.gaps:
                # The leaf after each gap shows that the gap ends without a break.
                spans = [Gap(gap.low, gap.high + b"u") for gap in self.tree.gaps]
                self._take_tree(KeyTree(self.file, other).walk(spans), limit, named=other is older)
        if self.tree.gaps:
            self._take_orphans(limit)

    def _committed_limit(self) -> bytes:
        """Return the key from which orphaned records may belong to a later transaction than the root."""
        root, older, scan, tree = self.root, self.basis.older, self.scan, self.tree
        if self.basis.committed_revision:
            self.index_known = False  # the records are ahead of the root
            return END
        if self.basis.root_untrusted or tree.gaps[-1].high != END:
            return END
        newest = main_of(scan.newest)
        later = [other for other in scan.roots if other.index > root.index]
        unfinished = bool(later) or self.basis.rolled_back or any(scan.end > m.hwm for m in self.file.metas[:1])
        # One raft entry adds at most one revision.
        floors = [newest - (other.index - root.index) for other in later if other.last == scan.newest]
        if older and older.last is not None:
            floors.append(max(main_of(older.last), older.compact, 1))
            unfinished |= newest > floors[-1] + root.index - older.index
        if self.basis.tail_disputed:
            return tree.gaps[-1].low
        if not unfinished:
            return END
        if tree.pieces.last and tree.leaf_depth in tree.lost_depths:
            floors.append(tree.gaps[-1].first)
        if not floors:
            self.index_known = False
            return END
        return revision_key(max(*floors, root.compact, tree.gaps[-1].first) + 1)

    def _take_tree(self, other: KeyTree, limit: bytes, *, named: bool) -> None:
        """Take records from another tree in which the same compaction had finished."""
        first = next(other.pieces.between(), None)
        if first is None or other.root.last is None:
            return
        high = revision_key(main_of(other.root.last) + 1) if named else ranges.after(other.root.last)
        # etcd 3.4, which stores no term, can delete the keys of a lease without advancing the index.
        has_term = main_of(self.root.meta.get(b"term", b"")) > 1
        if named and has_term and other.root.index == self.root.index and not self.basis.root_untrusted:
            high = END
        # A freed root can point to a reused page, which may be only a part of some tree.
        low = START if named or first.first <= revision_key(2) else first.first
        left = ranges.subtract(
            self.tree.gaps, ranges.subtract([Gap(low, high if named else min(high, limit))], other.gaps)
        )
        for gap in ranges.subtract(self.tree.gaps, left):
            for piece in other.pieces.between(gap.low, gap.high):
                inside = gap.low <= piece.first and piece.last < gap.high
                for part in [piece] if inside else keytree.split(self.file, piece):
                    if gap.low <= part.first < gap.high:
                        self.tree.pieces.add(part._replace(origin=pieces.OLDER_TREE))
        self.tree.unverified |= other.unverified
        self.tree.gaps = left

    def _take_orphans(self, limit: bytes) -> None:
        tree, size = self.tree, self.file.page_size
        found = pieces.Pieces()
        complete: list[Gap] = []
        absent: list[Gap] = []
        whole: dict[int, bytes] = {}
        for pgid, _, items, is_whole in self.scan.runs():
            run = items[1:] if pgid in tree.damage and items[0].key in tree.misnumbered else items
            if not run:
                continue
            first, last = run[0].key[:17], run[-1].key[:17]
            if not ranges.intersects(tree.gaps, first, revision_key(main_of(last) + 1)):
                continue
            if is_whole:
                whole[pgid] = first + last
            complete.append(Gap(first, ranges.after(last)))
            for left, right in pairwise(run):
                if left.key < self._uncompacted and not ranges.follows(left.key, right.key, 0):
                    absent.append(Gap(ranges.after(left.key), min(right.key[:17], self._uncompacted)))
            for item in self._confirmed(run):
                if ranges.contains(tree.gaps, item.key):
                    found.add(pieces.of_record(item, pgid * size, pieces.ORPHAN if is_whole else pieces.PARTIAL_LEAF))
                    if item.verdict == values.UNVERIFIED:
                        tree.unverified.add(item.key)
        disputed = self._keep(found, ranges.union(absent), limit)
        complete += self.scan.links(whole)
        complete += self._under_lost_branches()
        # Below the compact revision a gap stays, because an orphan there may be a freed page.
        proven = ranges.subtract(complete, [Gap(START, self._uncompacted), Gap(limit, END), *disputed, *self._breaks()])
        tree.gaps = ranges.subtract(tree.gaps, proven)

    def _confirmed(self, run: list[leaves.Item]) -> Iterator[leaves.Item]:
        """Yield the records except those whose unconfirmed key breaks the sequence of revisions."""
        compact = self.root.compact if self.root.whole else max(self.root.compact, leaves.compaction_bound(run))
        for number, item in enumerate(run):
            checked = number and item.key[9:] != bytes(8)
            continued = number + 1 < len(run) and run[number + 1].key[:17] == ranges.after(item.key)
            if not checked or continued or ranges.follows(run[number - 1].key, item.key, compact):
                yield item
            else:
                self.file.suspects.add(item.key)

    def _keep(self, found: pieces.Pieces, compacted: list[Gap], limit: bytes) -> list[Gap]:
        """Add one copy of each record that may be live, and return the places where copies disagree."""
        disputed = []
        for key, group in groupby(found.between(), key=lambda piece: piece.first):
            copies = list(group)
            piece = copies[0]
            if piece.origin == pieces.ORPHAN:  # a whole leaf outranks a damaged one
                others = [self.file.read(copy.offset, copy.size) for copy in copies if copy.origin != pieces.ORPHAN]
                if any(values.differ_by_one_bit(self.file.read(piece.offset, piece.size), raw) for raw in others):
                    self.tree.unverified.add(piece.key)
                copies = [copy for copy in copies if copy.origin == pieces.ORPHAN]
            if key >= limit or (piece.key_size == 17 and ranges.contains(compacted, key)):
                self.file.suspects.add(piece.key)
            elif len(copies) > 1 and len({self.file.read(copy.offset, copy.size) for copy in copies}) > 1:
                self.file.suspects.add(piece.key)
                disputed.append(Gap(key, ranges.after(key)))
            else:
                self.tree.pieces.add(piece)
        return disputed

    def _under_lost_branches(self) -> Iterator[Gap]:
        """Yield the gaps if only branches were destroyed, so that all their leaves are among the orphans."""
        tree = self.tree
        if self.basis.root_untrusted or not self.index_known or self.file.truncated or not tree.lost_depths:
            return
        if tree.leaf_depth is None:
            live = [(piece.elements or 1, piece.size) for piece in tree.pieces.between(self._uncompacted)]
            count, size = sum(n for n, _ in live), sum(size for _, size in live)
            only_branches = tree.lost_depths == {0} and count > pages.MAX_UNSPLIT and size > 2 * self.file.page_size
        else:
            only_branches = max(tree.lost_depths) < tree.leaf_depth
        if only_branches and all(pgid in tree.damage for pgid in self.scan.unexplained):
            last = tree.pieces.last
            ends_early = self.basis.lacks_change(last) or self.scan.lists_after(last, self.root.compact)
            yield from ranges.subtract(tree.gaps, [Gap(ranges.after(last), END)] if ends_early else [])

    def _breaks(self) -> Iterator[Gap]:
        """Yield the places around the gaps where the sequence of revisions shows that records are missing."""
        for gap in self.tree.gaps:
            previous = self.tree.pieces.last_before(gap.low)
            for piece in self.tree.pieces.between(gap.low):
                if not ranges.follows(previous, piece.first, self.root.compact):
                    yield Gap(ranges.after(previous), piece.first)
                if piece.first >= gap.high:
                    break
                previous = piece.last
