"""Read the few pages of a db that a running etcd may reuse, so that a slow copy can be made consistent.

Between compactions, etcd only appends to the ``key`` bucket, which rewrites only that tree's rightmost path. Writing
the hot pages of one commit over a later copy of the same generation therefore gives the buckets of that commit.
"""

import contextlib
import os
from typing import Dict, List, Optional, Tuple

from requorum.etcdfiles.bolt import bbolt
from requorum.etcdfiles.faults import EtcdFileError

_ATTEMPTS = 20


def read(path: str) -> Optional[Tuple[str, List[Tuple[int, bytes]]]]:
    """Return the generation, and the hot pages with their offsets. Return None during a compaction, or on damage."""
    for _ in range(_ATTEMPTS):
        with contextlib.suppress(bbolt.BadPage, EtcdFileError), bbolt.Bolt(path) as bolt:
            txid, name, pages = bolt.meta.txid, _generation(bolt), _pages(bolt)
            bolt.reload()
            if bolt.meta.txid == txid:
                return (name, list(pages.items())) if name else None
    return None


def generation(path: str) -> str:
    """Return a value that a compaction or a defragmentation changes, or an empty string if it is unknown."""
    found = read(path)
    return found[0] if found else ""


def _generation(bolt: bbolt.Bolt) -> str:
    bucket = bolt.bucket(b"meta")
    meta = {bytes(item.key): bytes(item.value) for item in bolt.items(bucket)} if bucket else {}
    scheduled, finished = (meta.get(key, b"") for key in (b"scheduledCompactRev", b"finishedCompactRev"))
    return f"{os.fstat(bolt.fd).st_ino}:{finished.hex()}" if scheduled == finished else ""


def _pages(bolt: bbolt.Bolt) -> Dict[int, bytes]:
    size = bolt.meta.page_size
    pages, todo = {0: bolt.read(0, 2 * size)}, [(bolt.meta.root, False)]
    while todo:
        pgid, append_only = todo.pop()
        if pgid * size in pages:  # an inline bucket has the root 0
            continue
        page = bolt.page(pgid)
        pages[pgid * size] = page.data
        if page.flags == bbolt.BRANCH:
            children = bbolt.branch_columns(page)[1]
            todo += [(child, append_only) for child in (children[-1:] if append_only else children)]
        else:
            buckets = (item for item in bbolt.leaf_items(page) if item.is_bucket)
            todo += [(bbolt.bucket_of(item, pgid).root, bytes(item.key) == b"key") for item in buckets]
    return pages
