"""Find everything that survives in one damaged db. :func:`_examine` lists the stages."""

import contextlib
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from requorum.etcd import faults
from requorum.etcd.bolt import bbolt
from requorum.features.salvage import ranges
from requorum.features.salvage.model import END, START, BucketState, Gap, NothingToSalvage, main_of, revision_key
from requorum.features.salvage.read import buckets, pages, staleness, trailer, values
from requorum.features.salvage.read.adoption import Adoption
from requorum.features.salvage.read.basis import Basis, choose
from requorum.features.salvage.read.keytree import Advance, KeyTree
from requorum.features.salvage.read.orphans import Orphans
from requorum.features.salvage.read.remains import DbRemains, Spool


@contextlib.contextmanager
def examine(
    db: Path,
    *,
    has_stale_root: Callable[[DbRemains], bool] | None = None,
    keep_newest: bool = False,
    advance: Advance = None,
    spool_dir: Path | None = None,
) -> Iterator[DbRemains]:
    """Open ``db``, and return what survives in it. Raises NothingToSalvage or OSError.

    If the last transaction's root is lost, the result is the transaction before it, on which a WAL can be replayed.
    ``keep_newest`` keeps the later records instead, and gives up the consistent index. ``has_stale_root`` says whether
    other files show the root page to be stale. ``advance`` receives the number of bytes read. Records that are added
    later are kept in ``spool_dir``.
    """
    try:
        fd = faults.open_regular(str(db), os.O_RDONLY)
    except OSError as err:
        raise NothingToSalvage(f"cannot open the file: {err.strerror}") from err
    try:
        with contextlib.closing(Spool(spool_dir)) as spool:
            file = pages.PageFile(fd)
            file.has_valid_checksum = file.is_snapshot and len(file.metas) == 2 and trailer.matches(file, (), {})
            remains = examine_file(file, spool, keep_newest=keep_newest, advance=advance)
            if has_stale_root and has_stale_root(remains):
                remains = examine_file(file, spool, keep_newest=keep_newest, stale_root=True)
            yield remains
    finally:
        os.close(fd)


def examine_file(
    file: pages.PageFile, spool: Spool, *, keep_newest: bool = False, stale_root: bool = False, advance: Advance = None
) -> DbRemains:
    """Return what survives in an open db. ``stale_root`` says that its root page is older than its tree."""
    damage: dict[int, str] = {}
    basis = choose(file, damage)
    if stale_root:
        basis = replace(basis, rolled_back=True, root_untrusted=True)
        damage[basis.root.pgid] = "the root page is older than its tree"
    reading = _Reading(file, basis, damage, advance)
    _note_damage(reading)
    if keep_newest and _has_unfinished_commit(reading):
        return _with_later_root(reading, spool) or _with_later_records(reading, spool)
    return _examine(reading, spool, keep_newest=keep_newest)


class _Reading:
    """One transaction's tree and buckets, and the pages outside them."""

    def __init__(self, file: pages.PageFile, basis: Basis, damage: Mapping[int, str], advance: Advance) -> None:
        self.file, self.basis, self.root, self.damage = file, basis, basis.root, dict(damage)
        self.tree = KeyTree(file, self.root).walk(advance=advance)
        names = sorted({*buckets.NAMES, *self.root.buckets} - {"key"})
        self.contents = {name: buckets.read(file, self.root, name) for name in names}
        if self.root.repaired:
            self.contents["meta"].items = self.root.meta
            self.damage[self.root.pgid] = "the compact revision is altered"
        self.orphans = self.scan_other_pages()

    def scan_other_pages(self) -> Orphans:
        for found in self.contents.values():
            for pgid in found.pgids:
                self.tree.reached[pgid] = 1
        return Orphans(self.file, self.tree.reached, self.tree.damage)

    @property
    def has_newer_records(self) -> bool:
        return staleness.has_newer(self.tree, self.orphans)


def _examine(reading: _Reading, spool: Spool, *, keep_newest: bool) -> DbRemains:
    file, root = reading.file, reading.root
    checksum = _check_checksum(reading)
    if reading.basis.rolled_back:
        reading.orphans.search_fragments()
        if keep_newest and reading.has_newer_records:
            reading.basis = replace(reading.basis, root_untrusted=True)
    if checksum:
        reading.tree.unverified.clear()
    elif not reading.basis.committed_revision:
        _open_gaps_at_stale_pages(reading)
    tree, orphans, basis = reading.tree, reading.orphans, reading.basis
    lost = tree.gaps = ranges.subtract(tree.gaps, ())
    adoption = Adoption(tree, basis, orphans)
    if lost:
        adoption.run()
    if not checksum:
        _compare_copies(reading, lost)
    if not tree.pieces.last and not root.buckets.keys() & {"key", "auth", "lease"}:
        raise NothingToSalvage("the file is empty" if not file.size else "no etcd record survives in the file")
    auth_seen = not checksum and _has_later_auth(reading)
    rolled_back_keys = _later_records(reading) if basis.rolled_back else set()
    recovered = {name: _recover_bucket(reading, name) for name in reading.contents}
    revision, index = _revision_of(reading), root.index if adoption.index_known else 0
    return DbRemains(
        file=file,
        basis=basis,
        tree=tree,
        orphans=orphans,
        spool=spool,
        damage=reading.damage if basis.root_untrusted else reading.damage | tree.damage,
        buckets={name: items for name, (items, _) in recovered.items()},
        states={name: state for name, (_, state) in recovered.items()},
        revision=revision,
        consistent_index=index,
        term=main_of(root.meta.get(b"term", b"")) if index else 0,
        newest_seen=max(revision, main_of(orphans.newest), *map(main_of, tree.named)),
        checksum_mismatch=checksum is False,
        checksum_unconfirmed=file.is_snapshot and checksum is None,
        auth_seen=auth_seen,
        rolled_back_keys=rolled_back_keys,
    )


def _has_unfinished_commit(reading: _Reading) -> bool:
    """Return whether a db is sound, except that other pages have later records than its last commit.

    bbolt writes a commit's pages first, and its meta page last. A power cut or a copy in between leaves this state. The
    records are real, because etcd stores only writes that it has applied.
    """
    file, basis, tree = reading.file, reading.basis, reading.tree
    is_last_commit = len(file.metas) == 2 and file.metas[0].root == basis.root.pgid and basis.root.whole
    is_sound = not (reading.damage or tree.damage or tree.gaps or basis.root_untrusted or file.is_snapshot)
    if not (is_last_commit and is_sound and reading.has_newer_records):
        return False
    review = staleness.Review(tree, basis, reading.orphans)
    starts_late = any(gap.high != END for gap in review.gaps())
    return not (review.damage or review.top_is_stale or review.basis.root_untrusted or starts_late)


def _with_later_root(reading: _Reading, spool: Spool) -> DbRemains | None:
    """Return the unfinished commit itself, if only its meta page is missing."""
    file, newest = reading.file, reading.orphans.newest
    later = [root for root in reading.orphans.roots if root.index > reading.root.index]
    if len(later) != 1 or later[0].last != newest:
        return None
    suspects = set(file.suspects)
    finished = _Reading(file, Basis(later[0]), {}, None)
    _note_damage(finished)
    remains = _examine(finished, spool, keep_newest=False)
    in_doubt = remains.gaps or remains.basis.rolled_back or not remains.consistent_index
    if remains.damage or in_doubt or remains.unverified - reading.tree.unverified:
        file.suspects = suspects
        return None
    return replace(remains, basis=replace(remains.basis, committed_revision=_revision_of(reading)))


def _with_later_records(reading: _Reading, spool: Spool) -> DbRemains:
    """Return the last finished commit, with the records that were written of the next one. Its end is unknown."""
    low = max(ranges.after(reading.tree.pieces.last), revision_key(reading.root.compact + 1))
    reading.tree.gaps = [Gap(low, END)]
    reading.basis = Basis(reading.root, rolled_back=True, committed_revision=_revision_of(reading))
    return _examine(reading, spool, keep_newest=False)


def _revision_of(reading: _Reading) -> int:
    return max(main_of(reading.tree.pieces.last), reading.root.compact, 1)


def _note_damage(reading: _Reading) -> None:
    """Add the damage outside the ``key`` bucket."""
    file, damage = reading.file, reading.damage
    for name, found in () if reading.basis.root_untrusted else reading.contents.items():
        for slot in found.lost:
            damage.setdefault(slot.pgid, f"a page of the {name} bucket is damaged")
    for meta in file.metas[:1]:
        if file.truncated:
            damage[file.size // file.page_size] = f"the file is truncated to {file.size} of {meta.size} bytes"
        if meta.freelist < meta.hwm and pages.kind_of(file.node(meta.freelist), meta.freelist) != bbolt.FREELIST:
            damage[meta.freelist] = "the freelist is damaged"


def _check_checksum(reading: _Reading) -> bool | None:
    """Return whether a snapshot's SHA-256 is correct, or None if there is none, or if damage already explains it."""
    file = reading.file
    only_metas_damaged = reading.damage.keys() <= {0, 1} and not reading.tree.damage
    can_rebuild_metas = bool(file.metas) or reading.root.whole
    if not (file.is_snapshot and only_metas_damaged and can_rebuild_metas):
        return None
    return file.has_valid_checksum or trailer.matches(file, reading.orphans.equal_roots(reading.root), {})


def _open_gaps_at_stale_pages(reading: _Reading) -> None:
    review = staleness.Review(reading.tree, reading.basis, reading.orphans)
    reading.basis = review.basis
    reading.damage |= review.damage
    if not review.top_is_stale:
        reading.tree.gaps += review.gaps()
        return
    tree = reading.tree = KeyTree(reading.file, reading.root)
    tree.gaps, tree.damage, tree.lost_depths = [Gap(START, END)], {review.top: "the page may be stale"}, {0}
    reading.orphans = reading.scan_other_pages()


def _compare_copies(reading: _Reading, adopted: Sequence[Gap]) -> None:
    """Mark the records that differ from their copy outside the tree. Either one may be the damaged one.

    In ``adopted``, the records replace those of damaged pages, so only a copy in a sound leaf counts.
    """
    tree, size = reading.tree, reading.file.page_size
    for _, raw, run, whole in reading.orphans.runs():
        is_sound_leaf = whole and all(item.verdict == values.SOUND for item in run)
        items = {item.key: item for item in run}
        for key, value in tree.records(run[0].key, ranges.after(run[-1].key)):
            if (item := items.get(key)) and (copy := raw[item.start + len(key) : item.end]) != value:
                # Unless the leaf is sound, the next page may have been reused, which changes more than a bit.
                is_in_one_page = item.verdict == values.SOUND and item.start // size == item.end // size
                is_reliable = is_in_one_page or values.differ_by_one_bit(value, copy)
                if is_sound_leaf or (is_reliable and not ranges.contains(adopted, key)):
                    tree.unverified.add(key)


def _has_later_auth(reading: _Reading) -> bool:
    later = (other for other in reading.orphans.roots if other.index >= reading.root.index)
    return any(buckets.read(reading.file, other, "auth").items.get(b"authEnabled") == b"\x01" for other in later)


def _later_records(reading: _Reading) -> set[bytes]:
    """Return the revision keys of the well-formed records that are newer than the tree."""
    if not (reading.has_newer_records or reading.file.suspects):
        return set()
    low = max(ranges.after(reading.tree.pieces.last), revision_key(reading.root.compact + 1))
    found = {item.key for _, _, run, _ in reading.orphans.runs() for item in run}
    return {key for key in found | reading.file.suspects if key >= low}


def _recover_bucket(reading: _Reading, name: str) -> tuple[dict[bytes, bytes], BucketState]:
    """Return the best version of a bucket, and how far it can be trusted."""
    file, basis, found = reading.file, reading.basis, reading.contents[name]
    if basis.remnant and name != "meta" and not (current := buckets.read(file, basis.remnant, name)).lost:
        return current.items, BucketState.INTACT
    if not found.lost:
        stale = basis.root_untrusted or name in basis.disputed
        return found.items, BucketState.STALE if stale else BucketState.INTACT
    if basis.older and name in ("authUsers", "authRoles"):
        before = buckets.read(file, basis.older, name)
        # Each change to a user or role raises authRevision.
        unchanged = buckets.read(file, basis.older, "auth").items == buckets.read(file, basis.root, "auth").items
        if unchanged and not before.lost:
            return before.items, BucketState.STALE if basis.root_untrusted else BucketState.INTACT
    spare = _spare_items(reading, name) if name != "meta" else {}
    lost = [key for key in spare.keys() - found.items.keys() if any(buckets.in_slot(s, key) for s in found.lost)]
    if lost:
        return found.items | {key: spare[key] for key in lost}, BucketState.STALE
    return found.items, BucketState.PARTIAL if found.items else BucketState.LOST


def _spare_items(reading: _Reading, name: str) -> dict[bytes, bytes]:
    """Return a bucket's items from orphaned pages, except users and roles whose copies disagree."""
    versions: dict[bytes, set[bytes]] = {}
    paged = name in ("lease", "authUsers", "authRoles", "members", "members_removed")
    for pgid in (*reading.orphans.others, *(slot.pgid for slot in reading.contents[name].lost)) if paged else ():
        raw = reading.file.node(pgid)
        items, whole = buckets.leaf_items(name, raw)
        may_be_roles = name == "authUsers" and buckets.leaf_items("authRoles", raw)[1]
        if name == "lease" or (whole and not may_be_roles):
            for key, value in items.items():
                versions.setdefault(key, set()).add(value)
    spare = {key: min(copies) for key, copies in versions.items() if len(copies) == 1 or name == "lease"}
    others = [root for root in reading.orphans.roots if root.pgid != reading.root.pgid]
    if others:
        spare |= buckets.read(reading.file, max(others, key=lambda root: root.index), name).items
    return spare
