"""Detect a stale root, top page or last leaf.

A lost write leaves a well-formed earlier page. Its parent's key exposes most of them, but not these three: the first
two have no such key, and the last leaf keeps its first key while it grows. The evidence is in the pages outside the tree.
"""

from collections.abc import Iterator
from dataclasses import replace

from requorum.features.salvage import ranges
from requorum.features.salvage.model import END, START, Gap, main_of, revision_key
from requorum.features.salvage.read import buckets, leaves
from requorum.features.salvage.read.basis import Basis
from requorum.features.salvage.read.keytree import KeyTree
from requorum.features.salvage.read.orphans import Orphans


def has_newer(tree: KeyTree, scan: Orphans) -> bool:
    """Return whether a page outside the tree has a later record than the tree."""
    return scan.newest > tree.pieces.last and main_of(scan.newest) > tree.root.compact


class Review:
    """The doubts about a tree."""

    def __init__(self, tree: KeyTree, basis: Basis, scan: Orphans) -> None:
        self._tree, self._scan = tree, scan
        self._file, self._root, self._older = tree.file, basis.root, basis.older
        self._is_named = any(meta.root == basis.root.pgid for meta in tree.file.metas[:1])
        """Whether the newest surviving meta page names the root."""
        self._later = [other for other in scan.roots if other.index > basis.root.index]
        self._newer = has_newer(tree, scan)
        self._end_lost = bool(tree.gaps) and tree.gaps[-1].high == END
        self.top = basis.root.buckets["key"].root if "key" in basis.root.buckets else 0
        """The top page of the ``key`` bucket, or 0 if the bucket is inline or lost."""
        self.basis = basis
        """The basis, with these doubts added."""
        self.damage: dict[int, str] = {}
        self._short = self._is_short()
        self._review_root()
        self.top_is_stale = bool(self.top) and self._review_top()
        """Whether the tree must be replaced with what other pages hold."""

    def gaps(self) -> Iterator[Gap]:
        """Yield the ranges before and after the tree that may lack records."""
        tree = self._tree
        if self._short or self.basis.root_untrusted:
            yield Gap(ranges.after(tree.pieces.last), END)
        if self.top and (first := next(tree.pieces.between(), None)):
            # A stale top page can be an inner branch of an earlier tree. Compaction then hides the late start.
            suspect = self._ends_early() or tree.misplaced or (self._end_lost and self._newer)
            if self.basis.root_untrusted or (suspect and any(last < first.first for _, _, last in self._scan.branches)):
                yield Gap(START, first.first)

    def _is_short(self) -> bool:
        """Return whether the tree seems to lack its transaction's last records, although its last leaf is sound."""
        root, older, last = self._root, self._older, self._tree.pieces.last
        if self._later:
            return False
        if self.basis.lacks_change(root.last):
            return True
        if older and older.last and 0 < root.index - older.index == main_of(last) - main_of(older.last):
            return False  # each entry of the last transaction has its revision
        if self._end_lost or not (self._newer or self._scan.lists_after(last, root.compact)):
            return False
        if not self.basis.rolled_back:
            return True
        if not self._is_named:
            return False  # the lost commit is on record, and may have reused any freed page
        return any(other.index < root.index and (other.last or START) > last for other in self._scan.roots)

    def _ends_early(self) -> bool:
        all_compacted = main_of(self._tree.pieces.last) <= self._root.compact
        return self._short or self.basis.root_untrusted or (self._newer and all_compacted)

    def _review_root(self) -> None:
        older = self._older
        if self._later and self._root_may_be_stale():
            self._distrust_root()
        if self._short or self._later:  # an unfinished commit reuses the pages of the older tree
            self.basis = replace(self.basis, older=None, tail_disputed=self._short)
        if self._later and self._newer and not self._file.is_snapshot:
            self.basis = replace(self.basis, rolled_back=True)  # the write of the last meta page may have been lost
        if END in self._tree.misplaced and older and older.last is None and older.buckets["key"].root != self.top:
            # Commits that neither meta page records may have reused the pages of both trees.
            self.damage |= self._tree.damage
            self.basis = replace(self.basis, rolled_back=True, root_untrusted=True)

    def _review_top(self) -> bool:
        """Return whether the top page may be stale."""
        tree = self._tree
        outdated = bool(tree.misplaced or self._short) and (
            self._predates_compaction() or (not self._later and self._keeps_removed())
        )
        if not (self._starts_late() or outdated or (tree.leaf_depth == 0 and self._ends_early())):
            return False
        self.basis = replace(self.basis, older=None if self._later else self._older, tail_disputed=False)
        if not (self._older or outdated or self.basis.root_untrusted or self._file.is_snapshot):
            self._distrust_root()  # nothing shows which of the two pages is the stale one
        return True

    def _distrust_root(self) -> None:
        self.damage |= self._tree.damage | {self._root.pgid: "the root page may be older than its tree"}
        self.basis = replace(self.basis, rolled_back=True, root_untrusted=True)

    def _root_may_be_stale(self) -> bool:
        """Return whether a root with a higher index is explained by neither an unfinished commit nor a restore.

        A stale root can point to a page that the newest tree has reused, so that the records are ahead of its index.
        """
        file, root = self._file, self._root
        if self._older or file.is_snapshot or not self._is_named or not root.whole:
            return False
        members = buckets.read(file, root, "members").items
        later = [other for other in self._later if buckets.read(file, other, "members").items == members]
        newest = self._scan.newest if self._newer else self._tree.pieces.last
        if any(other.last is not None and other.last < newest for other in later):
            return True
        if len({other.index for other in later}) > 1:  # an unfinished commit or a lost meta page explains only one
            return True
        return len(file.metas) == 2 and any(
            other.last is None or other.buckets["key"] == root.buckets["key"] for other in later
        )

    def _starts_late(self) -> bool:
        """Return whether the tree lacks a start that compaction did not remove, although no page there is damaged."""
        tree, file = self._tree, self._file
        first = next(tree.pieces.between(), None)
        if tree.starts_late or not first or ranges.intersects(tree.gaps, START, first.first):
            return tree.starts_late
        # A page is only ever reused later, so whatever these committed roots point to was written after the compaction.
        earlier = (other for other in self._scan.roots if other.index < self._root.index)
        tops = {other.buckets["key"].root for other in earlier if other.finished >= self._root.compact}
        has_lost_end = self._newer and not self._later
        for pgid, start, _ in self._scan.branches:
            if start >= first.first:
                continue
            if pgid in tops or (has_lost_end and (buckets.last_key(file, pgid) or START) > tree.pieces.last):
                return True
        if tree.leaf_depth != 0 or tree.gaps:
            return False
        if has_lost_end and self._is_named and any(run[-1].key < first.first for _, _, run, _ in self._scan.runs()):
            return True  # other leaves lie on both sides of the only one
        return self._continues_an_orphan(first.first)

    def _continues_an_orphan(self, first: bytes) -> bool:
        """Return whether the tree changes a key that outlived the compaction, and that only an earlier orphan has."""
        compact, seen, lacking = self._root.compact, set(), set()
        for key, value in self._tree.records(START, END):
            if fields := leaves.parse(value, key, 0):
                name, create, *_ = fields
                if create <= compact < main_of(key) and name not in seen:
                    lacking.add(name)
                seen.add(name)
        runs = self._scan.runs() if lacking else ()
        return any(item.key < first and item.name in lacking for _, _, run, _ in runs for item in run)

    def _predates_compaction(self) -> bool:
        """Return whether the tree has two records of a key where a finished compaction leaves at most one."""
        names = set()
        for key, value in self._tree.records(START, revision_key(self._root.finished)):
            if fields := leaves.parse(value, key, 0):
                if fields[0] in names:
                    return True
                names.add(fields[0])
        return False

    def _keeps_removed(self) -> bool:
        """Return whether the tree has a record that compaction removed from another leaf, which is therefore newer."""
        for _, _, run, whole in self._scan.runs():
            high = min(run[-1].key, revision_key(self._root.compact))
            if whole and {key for key, _ in self._tree.records(run[0].key, high)} - {item.key for item in run}:
                return True
        return False
