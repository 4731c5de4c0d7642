"""Change a few buckets of a bbolt file, in time and memory that do not depend on the file's size.

The edit is copy-on-write, and keeps these invariants:

- No existing page changes, except the two meta pages. New pages start at the high-water mark.
- The result stores no freelist, like every db that etcd writes. bbolt then frees all unreachable pages when it opens
  the file (db.go, freepages), including those that the edit replaced.
- Both meta pages point to the new tree, so damage to one of them cannot undo the edit.

Writing the result is not atomic. Apply it only to a copy. After a failure, discard that or restore its meta pages.
"""

from __future__ import annotations

import struct
from typing import Mapping

from requorum.etcd.bolt import bbolt, layout
from requorum.etcd.bolt.bbolt import BadPage, Bolt, Bucket


class Edit:
    """Pending changes to top-level buckets. A bucket can change only once, because reads see the original file.

    Every method raises BadPage if a page that it needs is damaged.
    """

    def __init__(self, bolt: Bolt) -> None:
        self._bolt = bolt
        self._pages = layout.Layout(bolt.meta.page_size, first=bolt.meta.hwm)
        self._original: dict[bytes, bytes] = {}
        self._changed: dict[bytes, bytes] = {}
        for item in bolt.items(bolt.root_bucket()):
            if not item.is_bucket:
                raise BadPage(bolt.meta.root, f"top-level key {bytes(item.key)!r} is not a bucket")
            self._original[bytes(item.key)] = bytes(item.value)

    def read(self, name: bytes) -> dict[bytes, bytes]:
        """Return all items of a small bucket. A missing bucket has none."""
        bucket = self._bucket(name)
        leaves = self._bolt.leaves(bucket) if bucket else ()
        return dict(item for leaf in leaves for item in _plain_items(leaf))

    def last_key(self, name: bytes) -> bytes:
        """Return the highest key in a bucket, or empty bytes if it has none."""
        bucket = self._bucket(name)
        last = self._bolt.last(bucket) if bucket else None
        return bytes(last.key) if last else b""

    def replace(self, name: bytes, items: Mapping[bytes, bytes]) -> None:
        """Create a bucket, or replace its contents."""
        self._set_header(name, self._pages.small_bucket(sorted(items.items())))

    def append(self, name: bytes, key: bytes, value: bytes) -> None:
        """Add an item after a bucket's last key, by copying the last leaf and the branches above it.

        A leaf that outgrows its page gets an overflow page. bbolt splits it on the next write.
        """
        if key <= self.last_key(name):
            raise ValueError("the appended key must be the highest in its bucket")
        bucket = self._bucket(name)
        if bucket is None or bucket.inline is not None:
            self.replace(name, {**self.read(name), key: value})
            return
        branches: list[list[tuple[bytes, int]]] = []
        page = self._bolt.page(bucket.root)
        while page.flags == bbolt.BRANCH:
            if len(branches) == bbolt.MAX_DEPTH:
                raise BadPage(bucket.root, f"the page tree is more than {bbolt.MAX_DEPTH} levels deep")
            branches.append(bbolt.branch_items(page))
            page = self._bolt.page(branches[-1][-1][1])
        items = [*_plain_items(page), (key, value)]
        first_key, pgid = items[0][0], self._pages.add(bbolt.LEAF, len(items), layout.encode_leaf(items))
        for children in reversed(branches):
            children[-1] = (first_key, pgid)
            first_key = children[0][0]
            pgid = self._pages.add(bbolt.BRANCH, len(children), layout.encode_branch(children))
        self._set_header(name, struct.pack("<QQ", pgid, 0))  # etcd does not use a bucket's sequence number

    def finish(self) -> list[tuple[int, bytes]]:
        """Return the offset and the bytes of each write that turns a copy of the file into the edited one."""
        old = self._bolt.meta
        root = self._pages.add_root({**self._original, **self._changed})
        # bbolt writes transaction N to meta page N % 2. With the wrong parity, it would overwrite the newer page.
        even_txid = old.txid + 2 - old.txid % 2
        metas = self._pages.meta_pages(root, layout.NO_FREELIST, even_txid)
        return [(old.size, b"".join(self._pages.tail)), (0, metas)]

    def _bucket(self, name: bytes) -> Bucket | None:
        header = self._original.get(name)
        return None if header is None else bbolt.parse_bucket(header, self._bolt.meta.root)

    def _set_header(self, name: bytes, header: bytes) -> None:
        if name in self._changed:
            raise ValueError(f"bucket {name!r} was already changed")
        self._changed[name] = header


def _plain_items(leaf: bbolt.Page) -> list[tuple[bytes, bytes]]:
    items = bbolt.leaf_items(leaf)
    if any(item.is_bucket for item in items):
        raise BadPage(leaf.pgid, "the page has a nested bucket, which etcd never creates")
    return [(bytes(item.key), bytes(item.value)) for item in items]
