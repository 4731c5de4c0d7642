"""Build an empty etcd db, from which ``etcdutl snapshot restore`` can generate a member's WAL.

The WAL and .snap file that a restore writes depend on the member list but not on the data. Restoring an empty db
therefore avoids a full restore on every host.
"""

import struct

from requorum.etcdfiles import checksum
from requorum.etcdfiles.bolt import bbolt

PAGE_SIZE = 4096
BUCKETS = (b"cluster", b"key", b"members", b"members_removed", b"meta")
"""The buckets that a restore with etcdutl 3.5 or 3.6 requires or writes to."""

_META = struct.Struct("<IIIIQQQQQ")
_BUCKET_FLAG = 1
_FREELIST_PGID, _ROOT_PGID, _PAGES = 2, 3, 4


def content() -> bytes:
    """Return an empty db: two meta pages, an empty freelist, and a root page of empty buckets (bbolt db.go, init)."""
    freelist = bbolt.HEADER.pack(_FREELIST_PGID, bbolt.FREELIST, 0, 0)
    return b"".join(page.ljust(PAGE_SIZE, b"\0") for page in (_meta_page(0), _meta_page(1), freelist, _root_page()))


def _meta_page(slot: int) -> bytes:
    body = _META.pack(bbolt.MAGIC, bbolt.VERSION, PAGE_SIZE, 0, _ROOT_PGID, 0, _FREELIST_PGID, _PAGES, slot)
    return bbolt.HEADER.pack(slot, bbolt.META, 0, 0) + body + struct.pack("<Q", checksum.fnv1a64(body))


def _root_page() -> bytes:
    """Build the root leaf page. Each bucket is inline: a header with root page id 0, followed by an empty leaf."""
    inline = struct.pack("<QQ", 0, 0) + bbolt.HEADER.pack(0, bbolt.LEAF, 0, 0)
    elements, items = b"", b""
    for number, name in enumerate(BUCKETS):
        position = (len(BUCKETS) - number) * bbolt.LEAF_ELEMENT.size + len(items)
        elements += bbolt.LEAF_ELEMENT.pack(_BUCKET_FLAG, position, len(name), len(inline))
        items += name + inline
    return bbolt.HEADER.pack(_ROOT_PGID, bbolt.LEAF, len(BUCKETS), 0) + elements + items
