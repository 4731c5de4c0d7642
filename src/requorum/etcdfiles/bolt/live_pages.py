"""Find a bad page in the db of a running etcd, which would crash on reading it.

etcd reuses pages while they are read here, so a walk of a healthy db can meet stale ones. A page therefore counts as bad
only if it is invalid by itself, the current tree refers to it, and its bytes did not change during that walk.
"""

from typing import Dict, List, Optional

from requorum.etcdfiles.bolt import bbolt
from requorum.etcdfiles.bolt.bbolt import BadPage, Bolt
from requorum.etcdfiles.bolt.tree import Tree
from requorum.etcdfiles.faults import EtcdFileError, Unreadable


def find_bad_page(path: str) -> str:
    """Describe the first bad page of the key bucket, in words that follow the member's name.

    Return "" if there is none, or if the file cannot be examined.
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
