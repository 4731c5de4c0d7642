"""Choose the transaction that a salvage rebuilds."""

from dataclasses import dataclass, replace

from requorum.salvage.model import START, main_of
from requorum.salvage.read import buckets, pages
from requorum.salvage.read.buckets import Root
from requorum.salvage.read.keytree import KeyTree
from requorum.salvage.read.orphans import Orphans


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
    if named and is_last and "key" in named.buckets and not buckets.read(file, named, "meta").lost:
        return Basis(named)
    scan = Orphans(file, bytearray(file.pages))
    scan.search_fragments()
    found = sorted(scan.roots, key=lambda root: (_age(root), _auth_rank(file, root), root == named))
    best = found[-1] if found else None

    def is_newest(root: Root) -> bool:
        return root.last is not None and (root.last >= scan.newest or root.compact >= main_of(scan.newest))

    # Damage that took a meta page may also have taken a newer root.
    doubt = bool(scan.blank) or 2 in scan.unexplained[:1] or file.truncated
    doubt = doubt or bool(scan.root_like - {root.pgid for root in found})
    if best and not is_last and is_newest(best) and best != named:
        tree = KeyTree(file, best).walk()
        doubt = doubt or bool(tree.gaps)
        # A freed root can point to the reused page of a later tree. One raft entry adds at most one revision.
        plausible = any(
            root.last is not None and 0 <= main_of(best.last or START) - main_of(root.last) <= best.index - root.index
            for root in found[:-1]
        )
        if not doubt or (plausible and (not named or named.whole)):
            return _among(file, best, found, rolled_back=doubt or bool(named and not named.whole))
    if named and named.whole:
        return _among(file, named, found, rolled_back=doubt or not is_newest(named) or best != named)
    root = best or named or Root(0)
    if named and is_last and named.last is not None:
        root = replace(root, buckets=root.buckets | {"key": named.buckets["key"]}, key_offset=named.key_offset)
    return Basis(replace(root, whole=False), rolled_back=True, root_untrusted=True, remnant=named if is_last else None)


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
