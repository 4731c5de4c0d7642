"""Choose the transaction that a salvage rebuilds.

- Without a meta page, it is the root with the highest consistent index, if its tree has the file's newest record.
- Without the newest root, it is the older meta page's transaction, which is reported as rolled back.
- Without any root that a meta page names, records come from all pages, and other buckets from a freed root. The
  consistent index is then unknown, so no WAL is replayed.

A root that may be stale also gives records from all pages, and no index unless a WAL establishes one. A lost freelist
loses nothing, because the result gets a new one.
"""

from dataclasses import dataclass, replace

from requorum.features.salvage.model import START, main_of
from requorum.features.salvage.read import buckets, pages
from requorum.features.salvage.read.buckets import Root
from requorum.features.salvage.read.keytree import KeyTree
from requorum.features.salvage.read.orphans import Orphans


@dataclass(frozen=True)
class Basis:
    """A root page, and what is known about its age."""

    root: Root
    older: Root | None = None
    """The root of the transaction before it, if a meta page names it."""
    rolled_back: bool = False
    root_untrusted: bool = False
    """Whether the root is of unknown age, so that it says nothing about the newest records."""
    tail_disputed: bool = False
    """Whether other pages continue the tree's last leaf. Either that leaf is stale or they were never committed."""
    disputed: frozenset[str] = frozenset()
    """The buckets that differ in another root, which may be newer."""
    remnant: Root | None = None
    """The damaged root of the last transaction, whose intact buckets are current."""
    committed_revision: int = 0
    """If the result includes records of a commit that did not finish, the revision of the last one that did."""

    def lacks_change(self, last: bytes | None) -> bool:
        """Return whether the last transaction rewrote the tree with no compaction and no new ``last`` key."""
        root, older = self.root, self.older
        if not older or not last or older.last != last or older.index >= root.index:
            return False
        compacting = len({root.compact, root.finished, older.compact, older.finished}) > 1
        return not compacting and root.buckets["key"].root != older.buckets["key"].root


def choose(file: pages.PageFile, damage: dict[int, str]) -> Basis:
    """Return the newest transaction whose root page survives, and add damaged meta and root pages to ``damage``."""
    for slot in {0, 1} - {meta.slot for meta in file.metas}:
        damage[slot] = "the meta page is invalid"
    roots = [buckets.read_root(file, meta.root) for meta in file.metas]
    current = roots[0] if roots else None
    if current and not current.whole:
        damage[current.pgid] = "the root page is damaged"
    paired = len(roots) == 2 and file.metas[0].txid == file.metas[1].txid + 1
    older = roots[1] if paired and roots[1].whole and roots[1].pgid != roots[0].pgid else None
    if current and current.whole and (paired or file.is_snapshot):
        if not older or older.index <= current.index:
            return Basis(current, older)
        if older.buckets["key"] == current.buckets["key"] and not buckets.read(file, current, "members").items:
            return Basis(current)  # a restore lowers the index
        # Either an unfinished commit reused the older root's page, or the write of the current root was lost.
        if older.buckets["key"] == current.buckets["key"]:
            return Basis(older, rolled_back=True)  # in both cases, the tree belongs with the higher index
        if older.last is not None and current.last is not None and older.last < current.last:
            damage[current.pgid] = "the two root pages disagree about which is newer"
            return Basis(current, rolled_back=True, root_untrusted=True)
        return Basis(current, rolled_back=True)
    if older:
        return Basis(older, rolled_back=True)
    return _search(file, current, is_last=paired or (file.is_snapshot and bool(roots)))


def _search(file: pages.PageFile, named: Root | None, *, is_last: bool) -> Basis:
    """Look for root pages in the whole file. ``is_last`` says that ``named``, a meta page's root, was the newest."""
    # Damage to the newest root may have spared both the tree and the consistent index.
    if named and is_last and "key" in named.buckets and not buckets.read(file, named, "meta").lost:
        return Basis(named)

    scan = Orphans(file, bytearray(file.pages))
    scan.search_fragments()
    # From here on, ``found`` is in order of age, with the newest root last.
    found = sorted(scan.roots, key=lambda root: (_age(root), _auth_rank(file, root), root == named))
    best = found[-1] if found else None

    # A lost meta page may have named a later root than the surviving one does.
    if best and best != named and not is_last and (basis := _from_unnamed_root(scan, found, named)):
        return basis
    if named and named.whole:
        return _from_named_root(scan, found, named)
    return _from_untrusted_root(best, named, is_last=is_last)


def _from_unnamed_root(scan: Orphans, found: list[Root], named: Root | None) -> Basis | None:
    """Return the last of ``found``, which no meta page names, as the basis. Return None if it cannot be trusted."""
    file, best = scan.file, found[-1]
    if not _has_newest_record(best, scan):
        return None
    named_is_damaged = named is not None and not named.whole
    tree = KeyTree(file, best).walk()
    if not tree.gaps and not _may_have_lost_root(scan):
        return _among(file, best, found, rolled_back=named_is_damaged)
    # A freed root can point to the reused page of a later tree.
    if not named_is_damaged and any(_can_follow(best, earlier) for earlier in found[:-1]):
        return _among(file, best, found, rolled_back=True)
    return None


def _from_named_root(scan: Orphans, found: list[Root], named: Root) -> Basis:
    """Return a meta page's intact root as the basis. It counts as rolled back on any sign of a later transaction."""
    is_current = found[-1:] == [named] and _has_newest_record(named, scan) and not _may_have_lost_root(scan)
    return _among(scan.file, named, found, rolled_back=not is_current)


def _from_untrusted_root(best: Root | None, named: Root | None, *, is_last: bool) -> Basis:
    """Return a basis of unknown age, for a file that has lost every root that a meta page names."""
    root = best or named or Root(0)
    remnant = named if is_last else None
    # If the last transaction's damaged root still leads to its tree, that tree is newer than a freed root's.
    if remnant and remnant.last is not None:
        root = replace(root, buckets=root.buckets | {"key": remnant.buckets["key"]}, key_offset=remnant.key_offset)
    return Basis(replace(root, whole=False), rolled_back=True, root_untrusted=True, remnant=remnant)


def _has_newest_record(root: Root, scan: Orphans) -> bool:
    """Return whether the tree of ``root`` reaches the file's newest record, or was compacted up to it."""
    if root.last is None:
        return False
    return root.last >= scan.newest or root.compact >= main_of(scan.newest)


def _may_have_lost_root(scan: Orphans) -> bool:
    """Return whether the damage that took a meta page may also have taken a newer root."""
    if scan.blank or scan.file.truncated:
        return True
    if 2 in scan.unexplained[:1]:  # the damage continues past the two meta pages
        return True
    damaged_roots = scan.root_like - {root.pgid for root in scan.roots}
    return bool(damaged_roots)


def _can_follow(root: Root, earlier: Root) -> bool:
    """Return whether the entries between two roots explain their trees. One raft entry adds at most one revision."""
    if earlier.last is None:
        return False
    added = main_of(root.last or START) - main_of(earlier.last)
    return 0 <= added <= root.index - earlier.index


def _age(root: Root) -> tuple[int, int, int, bytes]:
    return root.index, root.compact, root.finished, root.last or START


def _auth_rank(file: pages.PageFile, root: Root) -> tuple[bytes, bytes]:
    auth = buckets.read(file, root, "auth").items
    return auth.get(b"authRevision", b""), auth.get(b"authEnabled", b"")


def _among(file: pages.PageFile, root: Root, found: list[Root], *, rolled_back: bool) -> Basis:
    """Return ``root`` as the basis, and dispute the buckets that differ in roots of the same apparent age.

    etcd 3.4 does not advance the consistent index when it grants a lease or enables authentication.
    """
    rivals = [other for other in found if other != root and _age(other) == _age(root)]
    disputed = frozenset(
        name
        for name in set(buckets.NAMES) - {"meta"}
        if any(buckets.read(file, other, name).items != buckets.read(file, root, name).items for other in rivals)
    )
    return Basis(root, rolled_back=rolled_back, disputed=disputed)
