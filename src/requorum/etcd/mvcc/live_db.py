"""Read the db of a running etcd: the few pages that it may reuse during a slow copy, and any page that would crash it."""

import contextlib
import os
from typing import Dict, List, Optional, Tuple

from requorum.etcd.bolt import bbolt
from requorum.etcd.bolt.bbolt import BadPage, Bolt
from requorum.etcd.bolt.tree import Tree
from requorum.etcd.faults import EtcdFileError, Unreadable

_ATTEMPTS = 20


def read_hot_pages(path: str) -> Optional[Tuple[str, List[Tuple[int, bytes]]]]:
    """Return the generation, and the hot pages with their offsets. Return None during a compaction, or on damage.

    Between compactions, etcd only appends to the ``key`` bucket, which rewrites only that tree's rightmost path.
    Writing the hot pages of one commit over a later copy of the same generation therefore gives the buckets of that
    commit.
    """
    for _ in range(_ATTEMPTS):
        with contextlib.suppress(bbolt.BadPage, EtcdFileError), bbolt.Bolt(path) as bolt:
            txid, name, pages = bolt.meta.txid, _generation(bolt), _pages(bolt)
            bolt.reload()
            if bolt.meta.txid == txid:
                return (name, list(pages.items())) if name else None
    return None


def generation(path: str) -> str:
    """Return a value that a compaction or a defragmentation changes, or an empty string if it is unknown."""
    found = read_hot_pages(path)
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


def find_bad_page(path: str) -> str:
    """Describe the first bad page of the key bucket, in words that follow the member's name.

    Return "" if there is none, or if the file cannot be examined.

    etcd reuses pages while they are read here, so a walk of a healthy db can meet stale ones. A page therefore counts
    as bad only if it is invalid by itself, the current tree refers to it, and its bytes did not change during that
    walk.
    """
    try:
        with Bolt(path) as bolt:
            before = {pgid: _content(bolt, pgid) for pgid in _invalid_pages(bolt)}
            if not before:
                return ""
            bolt.reload()
            for pgid, why in _invalid_pages(bolt).items():
                if pgid in before and before[pgid] == _content(bolt, pgid):
                    return f"will crash when it reads page {pgid} of its db ({why})"
    except EtcdFileError:
        pass
    return ""


def _invalid_pages(bolt: Bolt) -> Dict[int, str]:
    """Walk the key bucket, and return the fault of each page that is invalid regardless of its parent."""
    tree = Tree(bolt)
    suspects: List[int] = []
    try:
        bucket = bolt.bucket(b"key")
        for _ in tree.leaves(bucket) if bucket else ():
            pass
    except BadPage as err:
        suspects.append(err.pgid)
    suspects += [damage.offset // bolt.meta.page_size for damage in tree.damage]
    bolt.reload()  # the db may have grown
    faults = {pgid: _own_fault(bolt, pgid) for pgid in suspects}
    return {pgid: why for pgid, why in faults.items() if why}


def _own_fault(bolt: Bolt, pgid: int) -> str:
    tree = Tree(bolt)
    try:
        page = bolt.page(pgid)
        if page.flags == bbolt.BRANCH:
            bbolt.branch_columns(page)
        elif tree.validate_leaf(page, None, None) is None:
            return tree.damage[0].detail
    except BadPage as err:
        return err.why
    return ""


def _content(bolt: Bolt, pgid: int) -> Optional[bytes]:
    """Return the bytes of a page, or None if the disk cannot read them."""
    size = bolt.meta.page_size
    try:
        return bolt.read(pgid * size, size) if pgid < bolt.meta.hwm else b""
    except Unreadable:
        return None
