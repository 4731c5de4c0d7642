"""Find the WAL entries that change who can log in to etcd, by their field numbers in raft_internal.proto."""

import contextlib
from typing import Sequence, Tuple

from requorum.etcdfiles import messages, protowire
from requorum.etcdfiles.messages import Entry

_ENABLE = 1000
_CHANGES = frozenset((_ENABLE, 1011, 1100, 1101, 1103, 1104, 1105, 1201))
"""The InternalRaftRequest field numbers of the auth, user and role requests that can change who can log in."""


def last_changes(entries: Sequence[Entry]) -> Tuple[int, int]:
    """Return two indexes: the last entry that enables authentication, and the last entry that changes who can log in.

    An index is 0 if there is no such entry. An entry counts even if etcd denied its request.
    """
    enabled = changed = 0
    for entry in entries:
        with contextlib.suppress(protowire.WireError):
            for number, _, _ in protowire.fields(entry.data if entry.type == messages.ENTRY_NORMAL else b""):
                if number in _CHANGES:
                    changed = max(changed, entry.index)
                if number == _ENABLE:
                    enabled = max(enabled, entry.index)
    return enabled, changed
