"""Find everything that survives in one damaged db."""

import errno
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import pairwise

from requorum.etcdfiles.bolt import bbolt
from requorum.kubernetes.storage import decoding
from requorum.salvage import ranges
from requorum.salvage.model import END, START, BucketState, Gap, NothingToSalvage, Record, main_of, revision_key
from requorum.salvage.read import basis, buckets, leaves, pages, pieces, staleness, trailer, values
from requorum.salvage.read.adoption import Adoption
from requorum.salvage.read.keytree import KeyTree
from requorum.salvage.read.orphans import Orphans


class DbRemains:
    """The records and buckets of a damaged db. Implements :class:`~requorum.salvage.model.Remains`."""

    def __init__(
        self,
        file: pages.PageFile,
        advance: Callable[[int], None] | None,
        *,
        keep_newest: bool,
        stale_root: bool = False,
    ) -> None:
        """Examine ``file``. ``stale_root`` says that another file shows its root page to be older than its tree."""
        self.file = file
        self.spool = -1
        """The descriptor of the file that holds the records of fillers."""
        self.damage: dict[int, str] = {}
        self.basis = basis.choose(file, self.damage)
        root = self.basis.root
        if stale_root:
            self.basis = replace(self.basis, rolled_back=True, root_untrusted=True)
            self.damage[root.pgid] = "the root page is older than its tree"
        self.tree = KeyTree(file, root).walk(advance=advance)
        contents = {name: buckets.read(file, root, name) for name in sorted({*buckets.NAMES, *root.buckets} - {"key"})}
        if root.repaired:
            contents["meta"].items = root.meta
            self.damage[root.pgid] = "the compact revision is altered"
        self.orphans = scan = self._scan(contents)
        self._note_damage(contents)
        intact = self.damage.keys() <= {0, 1} and not self.tree.damage
        checked = file.is_snapshot and intact and (bool(file.metas) or root.whole)
        self.checksum_mismatch = checked and not (file.has_valid_checksum or self.matches_trailer({}))
        self.checksum_unconfirmed = file.is_snapshot and not checked
        sealed = checked and not self.checksum_mismatch
        if self.basis.rolled_back:
            scan.search_fragments()
        if keep_newest and self.basis.rolled_back and staleness.has_newer(self.tree, scan):
            self.basis = replace(self.basis, root_untrusted=True)
        if sealed:
            self.tree.unverified.clear()
        else:
            self.orphans = scan = self._review(scan, contents)
        adopted = self.tree.gaps = ranges.subtract(self.tree.gaps, ())
        adoption = Adoption(self.tree, self.basis, scan)
        if self.tree.gaps:
            adoption.run()
        if not sealed:
            self._compare_copies(scan, adopted)
        if not self.tree.pieces.last and not root.buckets.keys() & {"key", "auth", "lease"}:
            raise NothingToSalvage("the file is empty" if not file.size else "no etcd record survives in the file")
        if not self.basis.root_untrusted:
            self.damage |= self.tree.damage
        self.auth_seen = any(
            other.index >= root.index and buckets.read(file, other, "auth").items.get(b"authEnabled") == b"\x01"
            for other in (() if sealed else scan.roots)
        )
        """Whether a root page that may be newer has authentication on."""
        self._rolled_back: set[bytes] = set()
        if self.basis.rolled_back and (staleness.has_newer(self.tree, scan) or file.suspects):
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

    def matches_trailer(self, rebuilt: Mapping[int, bytes]) -> bool:
        """Return whether a snapshot's SHA-256 is correct once the pages ``rebuilt`` replace the damaged ones."""
        root = self.basis.root
        equal = [other.pgid for other in self.orphans.roots if (other.meta, other.last) == (root.meta, root.last)]
        return trailer.matches(self.file, [*dict.fromkeys([root.pgid, *equal])], rebuilt)

    def keep_suspects(self) -> bool:
        """Keep, as unverified, each unreplaced record that only looks damaged. Return whether there was any."""
        tree, kept = self.tree, set()
        for key, piece in tree.suspects.items():
            if ranges.contains(self.gaps, key) and not any(self.records(key, ranges.after(key))):
                tree.pieces.add(piece)
                tree.unverified.add(key)
                del tree.named[key]
                kept.add(key)
        closed = []
        for gap, hole in tree.holes.items():
            keys = [item.key for item in hole]
            # Other doubts may have been added to a gap that reaches the end, so that one stays open.
            if kept.issuperset(keys) and gap.high != END and not self.basis.root_untrusted:
                chain = pairwise([tree.pieces.last_before(keys[0]), *keys, gap.high])
                closed += [gap] if all(ranges.follows(*pair, self.compact_revision) for pair in chain) else []
        self.gaps = ranges.subtract(self.gaps, closed)
        self.revision = max(self.revision, main_of(tree.pieces.last))
        return bool(kept)

    def mark_undecodable(self) -> None:
        """Mark the Kubernetes objects that the API server could not decode as unverified."""
        for key, value in self.records():
            fields = leaves.parse(value, key, 0)
            if fields and decoding.is_malformed(fields[0], value[fields[4] : fields[5]]):
                self.tree.unverified.add(key)

    def open_end(self, low: bytes) -> None:
        """Add a gap from revision key ``low`` on."""
        self.gaps = ranges.union([*self.gaps, Gap(low, END)])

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
            for slot in () if self.basis.root_untrusted else found.lost:
                self.damage.setdefault(slot.pgid, f"a page of the {name} bucket is damaged")
        for meta in file.metas[:1]:
            if file.truncated:
                self.damage[file.size // file.page_size] = f"the file is truncated to {file.size} of {meta.size} bytes"
            if meta.freelist < meta.hwm and pages.kind_of(file.node(meta.freelist), meta.freelist) != bbolt.FREELIST:
                self.damage[meta.freelist] = "the freelist is damaged"

    def _review(self, scan: Orphans, contents: Mapping[str, buckets.Contents]) -> Orphans:
        """Open gaps where pages may be stale, and return the pages outside what is left of the tree."""
        review = staleness.Review(self.tree, self.basis, scan, self.records)
        self.basis = review.basis
        self.damage |= review.damage
        if not review.top_is_stale:
            self.tree.gaps += review.gaps()
            return scan
        self.tree = KeyTree(self.file, self.basis.root)
        self.tree.gaps, self.tree.damage = [Gap(START, END)], {review.top: "the page may be stale"}
        self.tree.lost_depths = {0}
        return self._scan(contents)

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
                        self.tree.unverified.add(key)

    def _recover(self, name: str, found: buckets.Contents, scan: Orphans) -> tuple[dict[bytes, bytes], BucketState]:
        """Return the best version of a bucket, and how far it can be trusted."""
        file, root, older = self.file, self.basis.root, self.basis.older
        if self.basis.remnant and name != "meta" and not (current := buckets.read(file, self.basis.remnant, name)).lost:
            return current.items, BucketState.INTACT
        if not found.lost:
            stale = self.basis.root_untrusted or name in self.basis.disputed
            return found.items, BucketState.STALE if stale else BucketState.INTACT
        if older and name in ("authUsers", "authRoles"):
            before = buckets.read(file, older, name)
            # Each change to a user or role raises authRevision.
            if not before.lost and buckets.read(file, older, "auth").items == buckets.read(file, root, "auth").items:
                return before.items, BucketState.STALE if self.basis.root_untrusted else BucketState.INTACT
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
