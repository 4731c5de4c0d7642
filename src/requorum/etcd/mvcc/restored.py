"""Check that a db contains the data of the snapshot it was restored from, reading each file once.

A restore copies the snapshot and rewrites only a few pages. Identical pages at the same offset are
therefore skipped, and only leaves whose bytes or key range changed are compared item by item. The caller must already
have checked the whole snapshot for damage. bbolt is copy-on-write, so this also works after etcd has written to the db.
"""

import bisect
import os
import struct
from itertools import zip_longest
from typing import Dict, Iterator, List, Optional, Set, Tuple

from requorum.etcd.bolt import bbolt
from requorum.etcd.bolt.bbolt import BadPage, Bolt, Bucket, LeafItem, Page
from requorum.etcd.bolt.tree import Subtree, Tree
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.messages import decode_key_value
from requorum.etcd.mvcc import dbfile
from requorum.etcd.protowire import WireError

REWRITTEN = frozenset((b"members", b"members_removed", b"meta", b"cluster"))
"""The buckets that a restore rewrites with the new membership and raft index (etcdutl, snapshot/v3_snapshot.go)."""
_REVISION = struct.Struct(">QcQ")
"""The format of a revision key: main revision, ``_``, sub revision (etcd, mvcc/revision.go)."""

_BLOCK = 1 << 20

Leaf = Tuple[Subtree, int]
"""A leaf's place in its tree, and its overflow count."""


class BeforeRestore(Bolt):
    """A db as it was before a restore in place, which overwrote only ``meta_pages``. If they are empty, the db as it is."""

    def __init__(self, path: str, meta_pages: bytes) -> None:
        self._meta_pages = meta_pages
        super().__init__(path)

    def _pread(self, size: int, offset: int) -> bytes:
        if offset < len(self._meta_pages):
            return self._meta_pages[offset : offset + size]
        return super()._pread(size, offset)


class _ChangedPages:
    """The pages that differ between two files. A page that exists in only one file counts as different."""

    def __init__(self, new: Bolt, old: Bolt) -> None:
        size = new.meta.page_size
        self.common = min(new.meta.size, old.meta.size, new.file_size, old.file_size) // size
        self.pages: Set[int] = set()
        if new.path == old.path:  # two trees in one file share their pages
            return
        new_block, old_block = bytearray(_BLOCK), bytearray(_BLOCK)
        for offset in range(0, self.common * size, _BLOCK):
            length = min(_BLOCK, self.common * size - offset)
            if (
                _read_into(new, offset, new_block, length) < length
                or _read_into(old, offset, old_block, length) < length
            ):
                raise EtcdFileError(new.path, "the db or its snapshot shrank while it was being read", "changed")
            if new_block == old_block:  # equal buffers imply equal blocks, even with stale bytes at the end
                continue
            for page in range(0, length, size):
                if new_block[page : page + size] != old_block[page : page + size]:
                    self.pages.add((offset + page) // size)

    def touches(self, pgid: int, overflow: int) -> bool:
        """Return whether a page or any of its overflow pages has changed."""
        if pgid + overflow >= self.common or pgid in self.pages:
            return True
        return overflow > 0 and any(page in self.pages for page in range(pgid + 1, pgid + overflow + 1))


def describe_mismatch(path: str, snapshot: str, *, bump: int, meta_pages: bytes = b"") -> str:
    """Describe how a restored db differs from its undamaged snapshot, or return an empty string if they match.

    ``bump`` is the ``--bump-revision`` amount. If it is nonzero, the db must end with an empty record at exactly the
    bumped revision. Raises EtcdFileError if either file cannot be read.

    After a restore in place, ``snapshot`` is the same file as ``path``, and ``meta_pages`` are those that it had before.
    """
    with Bolt(path) as new, BeforeRestore(snapshot, meta_pages) as old:
        if new.meta.page_size != old.meta.page_size:
            return f"the db's page size is {new.meta.page_size} bytes, but the snapshot's is {old.meta.page_size}"
        if new.meta.size > new.file_size:
            return f"the file is truncated: it has {new.file_size} bytes, but should have at least {new.meta.size}"
        changed = _ChangedPages(new, old)
        try:
            new_buckets, old_buckets = _buckets(new), _buckets(old)
            for name in sorted(new_buckets.keys() | old_buckets.keys()):
                fault = _bucket_mismatch(name, new, new_buckets.get(name), old, old_buckets.get(name), changed, bump)
                if fault:
                    return f"bucket {name.decode(errors='replace')!r}: {fault}"
        except BadPage as err:
            return str(err)
    return ""


def is_extension_of(path: str, base: str, meta_pages: bytes = b"") -> bool:
    """Return whether a db is undamaged and consists of the records of ``base`` followed by consecutive new revisions.

    ``base`` must be an undamaged db. The result is also False if the check is inconclusive, such as after a compaction.
    See :class:`BeforeRestore` for ``meta_pages``. Raises EtcdFileError if either file cannot be read.
    """
    with BeforeRestore(path, meta_pages) as new, Bolt(base) as old:
        if new.meta.page_size != old.meta.page_size or new.meta.size > new.file_size or new.meta_faults:
            return False
        changed, tree = _ChangedPages(new, old), Tree(new)
        try:
            new_buckets, old_buckets = _buckets(new), _buckets(old)
            for name in new_buckets.keys() - {b"key"}:
                if any(leaves.buckets for leaves in tree.leaves(new_buckets[name])):
                    return False  # etcd nests no buckets, and panics on a value that is marked as one
            if tree.damage or b"key" not in new_buckets or b"key" not in old_buckets:
                return False
            return _is_append_only(new, new_buckets[b"key"], old, old_buckets[b"key"], changed)
        except (BadPage, WireError):
            return False


def _is_append_only(new: Bolt, new_bucket: Bucket, old: Bolt, old_bucket: Bucket, changed: _ChangedPages) -> bool:
    new_items, old_items = _items_in_changed_leaves(new, new_bucket, old, old_bucket, changed)
    last = old.last(old_bucket)
    if last is None:
        return False
    main, sub, _ = dbfile.parse_revision(last.key)
    for item in new_items:
        if item.is_bucket:
            return False
        other = next(old_items, None)
        if other is not None:
            if (item.key, item.value) != (other.key, other.value):
                return False
            continue
        next_main, next_sub, tombstone = dbfile.parse_revision(item.key)
        if (next_main, next_sub) not in ((main, sub + 1), (main + 1, 0)) or not item.value:
            return False
        if decode_key_value(item.value).mod_revision != next_main and not tombstone:
            return False
        main, sub = next_main, next_sub
    return next(old_items, None) is None


def _items_in_changed_leaves(
    new: Bolt, new_bucket: Bucket, old: Bolt, old_bucket: Bucket, changed: _ChangedPages
) -> Tuple[Iterator[LeafItem], Iterator[LeafItem]]:
    """Return iterators over the items of the new and old buckets, in key order, skipping the leaves that are identical."""
    new_leaves, old_leaves = list(Tree(new).leaf_places(new_bucket)), list(Tree(old).leaf_places(old_bucket))
    unchanged = {leaf for leaf in set(new_leaves) & set(old_leaves) if not changed.touches(leaf[0].pgid, leaf[1])}
    new_items = _items(new, new_bucket, (leaf for leaf in new_leaves if leaf not in unchanged))
    return new_items, _items(old, old_bucket, (leaf for leaf in old_leaves if leaf not in unchanged))


def _read_into(bolt: Bolt, offset: int, buffer: bytearray, size: int) -> int:
    try:
        return os.preadv(bolt.fd, [memoryview(buffer)[:size]], offset)
    except OSError as err:
        raise EtcdFileError(bolt.path, f"cannot be read at byte {offset}: {err.strerror or err}") from err


def _buckets(bolt: Bolt) -> Dict[bytes, Bucket]:
    buckets = {}
    for item in bolt.items(bolt.root_bucket()):
        if not item.is_bucket:
            raise BadPage(bolt.meta.root, f"top-level key {bytes(item.key)!r} is not a bucket")
        buckets[bytes(item.key)] = bbolt.bucket_of(item, bolt.meta.root)
    return buckets


def _bucket_mismatch(
    name: bytes,
    new: Bolt,
    new_bucket: Optional[Bucket],
    old: Bolt,
    old_bucket: Optional[Bucket],
    changed: _ChangedPages,
    bump: int,
) -> str:
    if new_bucket is None:
        return "missing from the restored db"
    if name in REWRITTEN or old_bucket is None:
        items = sum(1 for _ in new.items(new_bucket))
        return "" if name in REWRITTEN or (not items and name in dbfile.BUCKETS) else "not present in the snapshot"
    bump = bump if name == b"key" else 0
    if (
        new_bucket.root == old_bucket.root
        and new_bucket.root
        and not bump
        and _is_unchanged(new, new_bucket.root, changed)
    ):
        return ""
    return _difference(*_items_in_changed_leaves(new, new_bucket, old, old_bucket, changed), bump)


def _difference(new_items: Iterator[LeafItem], old_items: Iterator[LeafItem], bump: int) -> str:
    last, last_old_key = b"", b""
    for item, other in zip_longest(new_items, old_items):
        if item is None:
            return f"key {bytes(other.key).hex()} is in the snapshot, but not in the restored db"
        key = bytes(item.key)
        if key <= last and last:
            return f"key {key.hex()} is out of order"
        last = key
        if other is None:
            if bump and key == _bump_marker_key(last_old_key, bump) and not item.value:
                bump = 0
                continue
            return f"key {key.hex()} is in the restored db, but not in the snapshot"
        last_old_key = bytes(other.key)
        if (item.key, item.value, item.is_bucket) != (other.key, other.value, other.is_bucket):
            return f"the record at key {key.hex()} differs from the snapshot"
    return f"the revision was not bumped by {bump}" if bump else ""


def _bump_marker_key(last: bytes, bump: int) -> bytes:
    """Return the key that a restore appends after ``last`` to bump the revision (unsafeBumpBucketsRevision)."""
    main, separator, _ = _REVISION.unpack(last[: _REVISION.size]) if len(last) >= _REVISION.size else (0, b"_", 0)
    return _REVISION.pack(main + bump, separator, 0)


def _items(bolt: Bolt, bucket: Bucket, leaves: Iterator[Leaf]) -> Iterator[LeafItem]:
    """Yield the items of the given leaves. Raises BadPage if a key is outside its leaf's range."""
    if bucket.inline is not None:
        yield from bbolt.leaf_items(bucket.inline)
        return
    for (pgid, low, high, _), _ in leaves:
        for item in bbolt.leaf_items(bolt.page(pgid)):
            key = bytes(item.key)
            if (low is not None and key < low) or (high is not None and key >= high):
                raise BadPage(pgid, "the page has keys outside the range that its parent assigns to it")
            yield item


def _is_unchanged(bolt: Bolt, root: int, changed: _ChangedPages) -> bool:
    """Return whether all pages of a tree, including overflow pages, are unchanged. Only branch pages are fully parsed."""
    level, pages = [root], []
    for _ in range(bbolt.MAX_DEPTH):
        pages += level
        if max(level) >= changed.common or not changed.pages.isdisjoint(level):
            return False
        if bolt.header(level[0])[0] == bbolt.LEAF:
            break  # bbolt's trees are balanced, so this whole level consists of leaves
        if len(pages) > changed.common:
            raise BadPage(root, "the page tree has a cycle")
        level = [child for pgid in level for child in _children(bolt.page(pgid))]
    pages.sort()
    for page in changed.pages:  # each may be an overflow page of the tree page that precedes it in the file
        position = bisect.bisect_left(pages, page)
        if position and pages[position - 1] + bolt.header(pages[position - 1])[1] >= page:
            return False
    return pages[-1] + bolt.header(pages[-1])[1] < changed.common


def _children(page: Page) -> List[int]:
    if page.flags != bbolt.BRANCH:
        raise BadPage(page.pgid, "expected a branch page, but found a leaf")
    return bbolt.branch_columns(page)[1]
