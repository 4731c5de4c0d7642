"""Build an empty etcd db, onto which a WAL can be replayed from its first entry."""

from requorum.etcd.bolt.layout import Layout

PAGE_SIZE = 4096
BUCKETS = (b"cluster", b"key", b"members", b"members_removed", b"meta")
"""The buckets that a restored db must have."""


def content() -> bytes:
    """Return an empty db: two meta pages, an empty freelist, and a root page of empty buckets (bbolt db.go, init)."""
    layout = Layout(PAGE_SIZE)
    first_pages = layout.finish({name: layout.small_bucket([]) for name in BUCKETS})
    return first_pages + b"".join(layout.tail)
