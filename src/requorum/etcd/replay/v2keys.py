"""Find keys of the v2 API. They exist only in the newest .snap file and the WAL entries after it, never in the db.

The v2 store keeps members and the cluster version under ``/0``, and user keys under ``/1`` (etcdserver's
StoreClusterPrefix and StoreKeysPrefix). A raw v2 request in the WAL is an etcdserverpb.Request {2 method, 3 path, 5
dir}. etcd 3.6 removed the v2 API.
"""

import json
import os
import re
from dataclasses import dataclass
from typing import Any, List, Set, Tuple

from requorum.etcd import messages, protowire
from requorum.etcd.faults import EtcdFileError, end_of_data, next_data, open_regular
from requorum.etcd.messages import Entry
from requorum.etcd.protowire import WireError
from requorum.etcd.raft import snapfile
from requorum.etcd.replay import requests
from requorum.etcd.wal import waldir

PREFIX = "/1"
_NEEDLES = tuple(b"\x12" + bytes([len(method)]) + method + b"\x1a" for method in (b"PUT", b"POST", b"DELETE", b"QGET"))
_CLIENT_PATH = re.compile(rb"[\x80-\xff]{0,3}[\x01-\x7f]/[12]")
"""The length and start of a path among the keys or the users."""
_BLOCK = 4 << 20
_ZEROES = bytes(_BLOCK)
_OVERLAP = 64


@dataclass(frozen=True)
class V2Keys:
    """The number of v2 keys found, and the first few of them. ``read_error`` is set if the search was incomplete.

    ``requests`` counts the clients' v2 requests that etcd would replay at its next start. etcd 3.6 panics on them.
    """

    count: int
    examples: Tuple[str, ...]
    read_error: str = ""
    requests: int = 0


def read(snap_dir: str, wal_dir: str) -> V2Keys:
    """Find a member's v2 keys. For speed, the WAL is parsed only if a byte search finds a possible v2 request."""
    try:
        snaps, _ = snapfile.read_snaps(snap_dir)
    except EtcdFileError:
        snaps = ()
    keys: Set[str] = set()
    after, read_error, count = 0, "", 0
    if snaps:
        after = snaps[0].index
        try:
            keys = _keys_in_store(_read_store(snaps[0].path))
        except (EtcdFileError, WireError, ValueError, RecursionError) as err:
            read_error = str(err)
    try:
        if os.path.isdir(wal_dir) and _may_have_v2_writes(wal_dir, after):
            wal = waldir.read_log(wal_dir, from_index=after, keep_after=after)
            for index in sorted(wal.entries):
                count += _apply(wal.entries[index], keys)
    except (EtcdFileError, OSError) as err:
        read_error = read_error or str(err)
    return V2Keys(len(keys), tuple(sorted(keys)[:3]), read_error, count)


def _read_store(path: str) -> bytes:
    """Return the v2 store from a .snap file whose checksum has already been verified."""
    with open(path, "rb", opener=open_regular) as file:
        raw = file.read(snapfile.MAX_SIZE + 1)
    for number, _, value in protowire.fields(raw):
        if number == 2:
            for inner, _, content in protowire.fields(messages.as_bytes(value)):
                if inner == 1:
                    return messages.as_bytes(content)
    return b""


def _keys_in_store(raw: bytes) -> Set[str]:
    """Return the paths of all user keys in a JSON-encoded v2 store, excluding directories."""
    store: Any = json.loads(raw or b"{}")
    keys: Set[str] = set()
    root = store.get("Root") if isinstance(store, dict) else None
    top = (root.get("Children") or {}).get(PREFIX[1:]) if isinstance(root, dict) else None
    pending: List[Tuple[str, Any]] = [("", top)]
    while pending:
        path, node = pending.pop()
        children = node.get("Children") if isinstance(node, dict) else {}
        if isinstance(children, dict):
            pending += [(f"{path}/{name}", value) for name, value in children.items()]
        else:
            keys.add(path or "/")
    return keys


def _may_have_v2_writes(wal_dir: str, after: int) -> bool:
    """Return whether any segment with entries after index ``after`` contains bytes that resemble a v2 write."""
    segments = waldir.segments_of(wal_dir)
    following = [segment.first_index for segment in segments[1:]] + [1 << 62]
    return any(_segment_may_have_v2_writes(segment.path) for segment, end in zip(segments, following) if end > after)


def _segment_may_have_v2_writes(path: str) -> bool:
    with open(path, "rb", buffering=0, opener=open_regular) as file:
        overlap, offset, end = b"", 0, end_of_data(file.fileno())
        while offset < end:
            data = next_data(file.fileno(), offset)  # skip preallocated space
            block = b"" if data is None else os.pread(file.fileno(), min(_BLOCK, max(end - data, 0)), data)
            if data is None or not block:
                return False
            overlap = overlap if data == offset else b""
            offset = data + len(block)
            if block == _ZEROES[: len(block)]:
                overlap = b""
                continue
            raw = overlap + block
            for needle in _NEEDLES:
                position = raw.find(needle)
                while position >= 0:
                    if _CLIENT_PATH.match(raw, position + len(needle)):
                        return True
                    position = raw.find(needle, position + 1)
            overlap = raw[-_OVERLAP:]
    return False


def _apply(entry: Entry, keys: Set[str]) -> bool:
    """Apply a v2 request to the set of keys, ignoring conditions and TTLs. Return whether a client sent one."""
    try:
        request = requests.request_of(entry)
        if not (isinstance(request, requests.Other) and request.kind == "v2 request"):
            return False
        method = path = ""
        is_directory = False
        for number, _, value in protowire.fields(entry.data):
            if number == 2:
                method = messages.as_bytes(value).decode("ascii", "replace")
            elif number == 3:
                path = messages.as_bytes(value).decode("utf-8", "replace")
            elif number == 5:
                is_directory = bool(messages.as_int(value))
    except WireError:
        return False
    if not path.startswith(f"{PREFIX}/"):
        return not path.startswith("/0/")
    path = os.path.normpath(path[len(PREFIX) :])
    if method == "DELETE":
        keys -= {key for key in keys if key == path or key.startswith(f"{path}/")}
    elif method == "POST":
        keys.add(f"{path}/{entry.index:020}")
    elif method == "PUT" and not is_directory:
        keys.add(path)
    return True
