"""Find everything that survives in one damaged db."""

import errno
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace

from requorum.etcdfiles.bolt import bbolt
from requorum.salvage import basis, buckets, leaves, pages, pieces, ranges, trailer, values
from requorum.salvage.adoption import Adoption
from requorum.salvage.keytree import KeyTree
from requorum.salvage.model import END, START, BucketState, Gap, NothingToSalvage, Record, main_of, revision_key
from requorum.salvage.orphans import Orphans


class DbRemains:
    """The records and buckets of a damaged db. Implements :class:`~requorum.salvage.model.Remains`."""

    def __init__(self, file: pages.PageFile, advance: Callable[[int], None] | None, *, keep_newest: bool) -> None:
        self.file = file
        self.spool = -1
        """The descriptor of the file that holds the records of fillers."""
        self.damage: dict[int, str] = {}
        self.basis = basis.choose(file, self.damage)
        root = self.basis.root
        self.tree = KeyTree(file, root).walk(advance=advance)
        contents = {name: buckets.read(file, root, name) for name in sorted({*buckets.NAMES, *root.buckets} - {"key"})}
        scan = self._scan(contents)
        self._note_damage(contents)
        intact = self.damage.keys() <= {0, 1} and not self.tree.damage
        checked = file.is_snapshot and intact and (bool(file.metas) or root.whole)
        self.checksum_mismatch = checked and not self._trailer_matches(scan)
        sealed = checked and not self.checksum_mismatch
        if self.basis.rolled_back:
            scan.search_fragments()
        if keep_newest and self.basis.rolled_back and self._has_newer(scan):
            self.basis = replace(self.basis, loose=True)
        if sealed:
            self.tree.odd.clear()
        else:
            scan = self._check_ends(scan, contents)
        self.orphans = scan
        adopted = self.tree.gaps = ranges.subtract(self.tree.gaps, ())
        adoption = Adoption(self.tree, self.basis, scan)
        if self.tree.gaps:
            adoption.run()
        if not sealed:
            self._compare_copies(scan, adopted)
        if not self.tree.pieces.last and not root.buckets.keys() & {"key", "auth", "lease"}:
            raise NothingToSalvage("the file is empty" if not file.size else "no etcd record survives in the file")
        if not self.basis.loose:
            self.damage |= self.tree.damage
        self.auth_seen = any(
            other.index >= root.index and buckets.read(file, other, "auth").items.get(b"authEnabled") == b"\x01"
            for other in (() if sealed else scan.roots)
        )
        """Whether a root page that may be newer has authentication on."""
        self._rolled_back: set[bytes] = set()
        if self.basis.rolled_back and (self._has_newer(scan) or file.suspects):
            high = max(ranges.after(self.tree.pieces.last), revision_key(root.compact + 1))
            self._rolled_back = {item.key for _, _, run, _ in scan.runs() for item in run if item.key >= high}
            self._rolled_back |= {key for key in file.suspects if key >= high}
        recovered = {name: self._recover(name, found, scan) for name, found in contents.items()}
        self.buckets: Mapping[str, Mapping[bytes, bytes]] = {name: items for name, (items, _) in recovered.items()}
        self.states: Mapping[str, BucketState] = {name: state for name, (_, state) in recovered.items()}
        self.gaps: Sequence[Gap] = self.tree.gaps
        self.compact_revision = root.compact
        self.revision = max(main_of(self.tree.pieces.last), root.compact, 1)
        self.newest_seen = max(self.revision, main_of(scan.newest), *(main_of(key) for key in self.tree.named))
        self.consistent_index = root.index if adoption.index_known else 0
        self.term = main_of(root.meta.get(b"term", b"")) if self.consistent_index else 0

    def withheld(self) -> int:
        """Count the well-formed records that were left out, and that nothing has replaced."""
        keys = self._rolled_back | {key for key in self.file.suspects if ranges.contains(self.gaps, key)}
        return sum(not any(self.tree.pieces.between(key, key + b"u")) for key in keys)

    def load(self, piece: pieces.Piece) -> bytes:
        """Return the bytes of a piece. Raises OSError if they have become unreadable."""
        own = piece.origin < len(pieces.ORIGINS)
        raw = self.file.load(piece.offset, piece.size) if own else os.pread(self.spool, piece.size, piece.offset)
        if len(raw) != piece.size:
            raise OSError(errno.EIO, "a part of the db became unreadable during the salvage")
        return raw

    def records(self, low: bytes = START, high: bytes = END) -> Iterator[Record]:
        """Yield the surviving records in [``low``, ``high``), in order."""
        for piece in self.tree.pieces.between(low, high):
            raw = self.load(piece)
            for start, middle, end in (
                (pages.elements(raw) or ()) if piece.elements else [(0, piece.key_size, len(raw))]
            ):
                if low <= raw[start:middle] < high:
                    yield Record(raw[start:middle], raw[middle:end])

    def _scan(self, contents: Mapping[str, buckets.Contents]) -> Orphans:
        for found in contents.values():
            for pgid in found.pgids:
                self.tree.reached[pgid] = 1
        return Orphans(self.file, self.tree.reached, self.tree.damage)

    def _note_damage(self, contents: Mapping[str, buckets.Contents]) -> None:
        file = self.file
        for name, found in contents.items():
            for slot in () if self.basis.loose else found.lost:
                self.damage.setdefault(slot.pgid, f"a page of the {name} bucket is damaged")
        for meta in file.metas[:1]:
            if file.truncated:
                self.damage[file.size // file.page_size] = f"the file is truncated to {file.size} of {meta.size} bytes"
            if meta.freelist < meta.hwm and pages.kind_of(file.node(meta.freelist), meta.freelist) != bbolt.FREELIST:
                self.damage[meta.freelist] = "the freelist is damaged"

    def _trailer_matches(self, scan: Orphans) -> bool:
        root = self.basis.root
        equal = [other for other in scan.roots if (other.meta, other.last) == (root.meta, root.last)]
        return trailer.matches(self.file, [root.pgid, *(other.pgid for other in equal if other.pgid != root.pgid)])

    def _has_newer(self, scan: Orphans) -> bool:
        return scan.newest > self.tree.pieces.last and main_of(scan.newest) > self.basis.root.compact

    def _check_ends(self, scan: Orphans, contents: Mapping[str, buckets.Contents]) -> Orphans:
        """Open a gap if the tree's top page or last leaf may be stale. No parent's key can reveal that."""
        tree, root, older = self.tree, self.basis.root, self.basis.older
        last = tree.pieces.last
        later = any(other.index > root.index for other in scan.roots)
        tail_lost = bool(tree.gaps) and tree.gaps[-1].high == END
        short = self._has_newer(scan) and not (later or tail_lost or self.basis.rolled_back)
        if older and older.last and 0 < root.index - older.index == main_of(last) - main_of(older.last):
            short = False  # each entry of the last transaction has its revision
        short = short or (not later and self._rewritten_without_change())
        if later and self._root_may_be_stale(scan):
            self._distrust_root()
        if short or later:  # an unfinished commit reuses the pages of the older tree
            self.basis = replace(self.basis, older=None, tail_disputed=short)
        if later and self._has_newer(scan) and not self.file.is_snapshot:
            self.basis = replace(self.basis, rolled_back=True)  # the write of the last meta page may have been lost
        top = root.buckets["key"].root if "key" in root.buckets else 0
        if END in tree.misplaced and older and older.last is None and older.buckets["key"].root != top:
            # Commits that neither meta page records may have reused the pages of both trees.
            self.damage |= tree.damage
            self.basis = replace(self.basis, rolled_back=True, loose=True)
        ends_early = short or self.basis.loose or (self._has_newer(scan) and main_of(last) <= root.compact)
        outdated = (tree.misplaced or short) and (
            self._predates_compaction() or (not later and self._keeps_removed(scan))
        )
        if top and (tree.starts_late or outdated or (tree.leaf_depth == 0 and ends_early)):
            self.basis = replace(self.basis, older=None if later else older, tail_disputed=False)
            if not (older or outdated or self.basis.loose or self.file.is_snapshot):
                self._distrust_root()  # nothing shows which of the two pages is the stale one
            self.tree = KeyTree(self.file, root)
            self.tree.gaps, self.tree.damage = [Gap(START, END)], {top: "the page may be stale"}
            self.tree.lost_depths = {0}
            return self._scan(contents)
        if short or self.basis.loose:
            tree.gaps.append(Gap(ranges.after(last), END))
        if top and (first := next(tree.pieces.between(), None)):
            # A stale top page can be an inner branch of an earlier tree. Compaction then hides the late start.
            suspect = ends_early or tree.misplaced or (tail_lost and self._has_newer(scan))
            if self.basis.loose or (suspect and scan.has_branch_before(first.first)):
                tree.gaps.append(Gap(START, first.first))
        return scan

    def _distrust_root(self) -> None:
        self.damage |= self.tree.damage | {self.basis.root.pgid: "the root page may be older than its tree"}
        self.basis = replace(self.basis, rolled_back=True, loose=True)

    def _root_may_be_stale(self, scan: Orphans) -> bool:
        """Return whether a root with a higher index is explained by neither an unfinished commit nor a restore.

        A stale root can point to a page that the newest tree has reused, so that the records are ahead of its index.
        """
        file, root = self.file, self.basis.root
        if self.basis.older or file.is_snapshot or not file.metas or root.pgid != file.metas[0].root:
            return False
        members = buckets.read(file, root, "members").items
        later = [
            other
            for other in (scan.roots if root.whole else ())
            if other.index > root.index and buckets.read(file, other, "members").items == members
        ]
        newest = scan.newest if self._has_newer(scan) else self.tree.pieces.last
        if any(other.last is not None and other.last < newest for other in later):
            return True
        if len({other.index for other in later}) > 1:  # an unfinished commit or a lost meta page explains only one
            return True
        return len(file.metas) == 2 and any(
            other.last is None or other.buckets["key"] == root.buckets["key"] for other in later
        )

    def _rewritten_without_change(self) -> bool:
        """Return whether the last transaction rewrote the tree, although it shows no new record and no compaction."""
        root, older = self.basis.root, self.basis.older
        if not older or not root.last or older.last != root.last or older.index >= root.index:
            return False
        compacting = len({root.compact, root.finished, older.compact, older.finished}) > 1
        return not compacting and root.buckets["key"].root != older.buckets["key"].root

    def _predates_compaction(self) -> bool:
        """Return whether the tree has two records of a key where a finished compaction leaves at most one."""
        names = set()
        for key, value in self.records(START, revision_key(self.basis.root.finished)):
            if fields := leaves.parse(value, key, 0):
                if fields[0] in names:
                    return True
                names.add(fields[0])
        return False

    def _keeps_removed(self, scan: Orphans) -> bool:
        """Return whether the tree has a record that compaction removed from another leaf, which is therefore newer."""
        for _, _, run, whole in scan.runs():
            high = min(run[-1].key, revision_key(self.basis.root.compact))
            if whole and {key for key, _ in self.records(run[0].key, high)} - {item.key for item in run}:
                return True
        return False

    def _compare_copies(self, scan: Orphans, adopted: Sequence[Gap]) -> None:
        """Mark the records that differ from their copy outside the tree. Either one may be the damaged one.

        In ``adopted``, the records replace those of damaged pages, so only a copy in a sound leaf counts.
        """
        size = self.file.page_size
        for _, raw, run, whole in scan.runs():
            sound = whole and all(item.verdict == values.SOUND for item in run)
            items = {item.key: item for item in run}
            for key, value in self.records(run[0].key, ranges.after(run[-1].key)):
                if (item := items.get(key)) and (copy := raw[item.start + len(key) : item.end]) != value:
                    # Unless the leaf is sound, the next page may have been reused, which changes more than a bit.
                    reliable = item.verdict == values.SOUND and item.start // size == item.end // size
                    reliable = reliable or values.differ_by_one_bit(value, copy)
                    if sound or (reliable and not ranges.contains(adopted, key)):
                        self.tree.odd.add(key)

    def _recover(self, name: str, found: buckets.Contents, scan: Orphans) -> tuple[dict[bytes, bytes], BucketState]:
        """Return the best version of a bucket, and how far it can be trusted."""
        file, root, older = self.file, self.basis.root, self.basis.older
        if self.basis.remnant and name != "meta" and not (current := buckets.read(file, self.basis.remnant, name)).lost:
            return current.items, BucketState.INTACT
        if not found.lost:
            stale = self.basis.loose or name in self.basis.disputed
            return found.items, BucketState.STALE if stale else BucketState.INTACT
        if older and name in ("authUsers", "authRoles"):
            before = buckets.read(file, older, name)
            # Each change to a user or role raises authRevision.
            if not before.lost and buckets.read(file, older, "auth").items == buckets.read(file, root, "auth").items:
                return before.items, BucketState.STALE if self.basis.loose else BucketState.INTACT
        spare = self._spare_items(name, found, scan) if name != "meta" else {}
        lost = [key for key in spare.keys() - found.items.keys() if any(buckets.in_slot(s, key) for s in found.lost)]
        if lost:
            return found.items | {key: spare[key] for key in lost}, BucketState.STALE
        return found.items, BucketState.PARTIAL if found.items else BucketState.LOST

    def _spare_items(self, name: str, found: buckets.Contents, scan: Orphans) -> dict[bytes, bytes]:
        """Return a bucket's items from orphaned pages, except users and roles whose copies disagree."""
        versions: dict[bytes, set[bytes]] = {}
        paged = name in ("lease", "authUsers", "authRoles", "members", "members_removed")
        for pgid in (*scan.others, *(slot.pgid for slot in found.lost)) if paged else ():
            raw = self.file.node(pgid)
            items, whole = buckets.leaf_items(name, raw)
            if name == "lease" or (whole and not (name == "authUsers" and buckets.leaf_items("authRoles", raw)[1])):
                for key, value in items.items():
                    versions.setdefault(key, set()).add(value)
        spare = {key: min(copies) for key, copies in versions.items() if len(copies) == 1 or name == "lease"}
        others = [root for root in scan.roots if root.pgid != self.basis.root.pgid]
        if others:
            spare |= buckets.read(self.file, max(others, key=lambda root: root.index), name).items
        return spare
