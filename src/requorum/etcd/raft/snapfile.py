"""Read etcd's .snap files, which record the index, term and membership of a raft snapshot.

A file is named ``%016x-%016x.snap`` (term, index) and contains a snappb.Snapshot {1 crc, 2 data}. That wraps a
raftpb.Snapshot {1 data, 2 metadata {1 conf_state, 2 index, 3 term}}, whose data is the v2 store as JSON. Members are
stored at /0/members/ID/raftAttributes and /0/members/ID/attributes. See snap/snapshotter.go and membership/store.go in
etcd's server/etcdserver/api.
"""

import json
import os
import re
from dataclasses import dataclass
from typing import Any, List, Tuple

from requorum.etcd import messages, protowire
from requorum.etcd.checksum import crc32c
from requorum.etcd.faults import Damage, EtcdFileError, open_regular
from requorum.etcd.messages import ConfState
from requorum.etcd.mvcc.dbfile import MemberRecord
from requorum.etcd.protowire import WireError

SNAP_NAME = re.compile(r"^([0-9a-f]{16})-([0-9a-f]{16})\.snap$")
MAX_SIZE = 64 << 20


@dataclass(frozen=True)
class SnapFile:
    """A valid .snap file. ``members`` is empty if the file lists no members in a recognized format."""

    path: str
    index: int
    term: int
    conf_state: ConfState
    members: Tuple[MemberRecord, ...] = ()


def read_snap(path: str) -> SnapFile:
    """Read and validate a .snap file. Raises EtcdFileError if it is unreadable or damaged."""
    try:
        with open(path, "rb", opener=open_regular) as file:
            raw = file.read(MAX_SIZE + 1)
    except OSError as err:
        raise EtcdFileError(path, err.strerror or str(err)) from err
    if not raw:
        raise EtcdFileError(path, "the file is empty", "empty")
    if len(raw) > MAX_SIZE:
        raise EtcdFileError(path, "too large to be a .snap file")
    try:
        crc, data = 0, b""
        for number, _, value in protowire.fields(raw):
            if number == 1:
                crc = messages.as_int(value)
            elif number == 2:
                data = messages.as_bytes(value)
        if not data or crc32c(data) != crc:
            raise EtcdFileError(path, "the file's checksum does not match its contents")
        index = term = 0
        conf = ConfState()
        store = b""
        for number, _, value in protowire.fields(data):
            if number == 1:
                store = messages.as_bytes(value)
            if number != 2:
                continue
            for inner, _, content in protowire.fields(messages.as_bytes(value)):
                if inner == 1:
                    conf = messages.decode_conf_state(messages.as_bytes(content))
                elif inner == 2:
                    index = messages.as_int(content)
                elif inner == 3:
                    term = messages.as_int(content)
    except WireError as err:
        raise EtcdFileError(path, f"not a .snap file: {err}") from err
    if not index:
        raise EtcdFileError(path, "the .snap file has no raft index")
    return SnapFile(path, index, term, conf, _members(store))


def _members(store: bytes) -> Tuple[MemberRecord, ...]:
    """Return the members in a JSON-encoded v2 store, or an empty tuple if it cannot be parsed."""
    members = []
    try:
        nodes = _children(_children(_children(json.loads(store or b"{}")["Root"])["0"])["members"])
        for name, node in nodes.items():
            record: Any = {}
            for attribute in ("attributes", "raftAttributes"):
                record.update(json.loads(_children(node).get(attribute, {}).get("Value") or "{}"))
            member_id, urls = int(name, 16), tuple(str(url) for url in record.get("peerURLs") or ())
            clients = tuple(str(url) for url in record.get("clientURLs") or ())
            members.append(
                MemberRecord(member_id, str(record.get("name", "")), urls, clients, record.get("isLearner") is True)
            )
    except (ValueError, TypeError, KeyError, AttributeError, RecursionError):
        return ()
    return tuple(members)


def _children(node: Any) -> Any:
    return node["Children"] or {}


def read_snaps(snap_dir: str) -> Tuple[Tuple[SnapFile, ...], Tuple[Damage, ...]]:
    """Return the valid .snap files in a directory, newest first, and the damage found in the others."""
    try:
        names = sorted((name for name in os.listdir(snap_dir) if SNAP_NAME.match(name)), reverse=True)
    except OSError as err:
        raise EtcdFileError(snap_dir, err.strerror or str(err)) from err
    snaps: List[SnapFile] = []
    damage: List[Damage] = []
    for name in names:
        try:
            snaps.append(read_snap(os.path.join(snap_dir, name)))
        except EtcdFileError as err:
            damage.append(Damage(err.path, 0, "snap", err.why))
    return tuple(sorted(snaps, key=lambda snap: snap.index, reverse=True)), tuple(damage)
