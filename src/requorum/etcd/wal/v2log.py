"""Recognize a WAL from etcd 2, which has the same file names and framing as etcd 3 but contains v2 API requests."""

from typing import Iterable

from requorum.etcd import messages, protowire
from requorum.etcd.messages import Entry
from requorum.etcd.protowire import WireError

METHODS = (b"POST", b"PUT", b"DELETE", b"GET", b"QGET", b"SYNC")
CLUSTER_PREFIX = b"/0/"
"""The v2 store path under which etcd 3.4 and 3.5 keep the membership and the cluster version."""
UNSUPPORTED_MESSAGE = (
    "the WAL is from etcd 2 (it has only v2 API requests, and no db exists); requorum recovers only v3 data"
)


def is_v2_only(entries: Iterable[Entry]) -> bool:
    """Return whether the entries contain v2 data and no v3 requests.

    Every non-empty normal entry must be a v2 API request. At least one must concern something other than cluster
    metadata.
    """
    has_v2_data = False
    for entry in entries:
        if entry.type != messages.ENTRY_NORMAL or not entry.data:
            continue
        method = path = b""
        try:
            for number, _, value in protowire.fields(entry.data):
                if number == 2 and not isinstance(value, int):
                    method = bytes(value[:8])
                elif number == 3 and not isinstance(value, int):
                    path = bytes(value[:8])
        except WireError:
            return False
        if method not in METHODS:
            return False
        has_v2_data = has_v2_data or not path.startswith(CLUSTER_PREFIX)
    return has_v2_data
