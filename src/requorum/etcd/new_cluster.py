"""Compute the files with which a new cluster starts from an existing db.

They have the contents that ``etcdutl snapshot restore`` gives them (etcdutl/snapshot/v3_snapshot.go). For N members:

- The WAL has N committed entries in term 1, which add the members in the order of their IDs.
- A raft snapshot at index N covers those entries, so a member that joins later is sent the db.
- The db lists exactly those members, and its consistent index is N. With a higher one, etcd would skip new writes.

Only the member ID in the WAL's metadata differs between members. Leases, users and alarms are not changed.
"""

from __future__ import annotations

import json
import re
import struct
from dataclasses import dataclass
from typing import Callable, Iterable

from requorum.etcd import messages
from requorum.etcd.bolt.bbolt import BadPage, Bolt
from requorum.etcd.bolt.editing import Edit
from requorum.etcd.checksum import crc32c
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.messages import ConfState, Entry, HardState, SnapshotRecord
from requorum.etcd.mvcc import dbfile
from requorum.etcd.protowire import WireError, bytes_field, int_field
from requorum.etcd.raft import identity
from requorum.etcd.wal import scan, writing

TERM = 1
_MAX_REVISION = (1 << 63) - 1
_PEER_URL = re.compile(r"https?://(\[[^\s/]+\]|[^\s/:]*):[0-9]+|unixs?:\S+")


@dataclass(frozen=True)
class NewMember:
    """A voting member of a new cluster."""

    id: int
    name: str
    peer_urls: tuple[str, ...]


@dataclass(frozen=True)
class NewCluster:
    """The members of a new cluster, in the order of their IDs."""

    members: tuple[NewMember, ...]

    @property
    def index(self) -> int:
        """The raft index at which the cluster starts."""
        return len(self.members)

    @property
    def conf_state(self) -> ConfState:
        """The raft configuration with which the cluster starts."""
        return ConfState(tuple(member.id for member in self.members))


def define(peers: Iterable[tuple[str, Iterable[str]]], token: str) -> NewCluster:
    """Return the cluster with these names and peer URLs. Raises ValueError if etcd would reject them."""
    members = []
    for name, given in peers:
        urls = tuple(sorted(map(_normalize_url, given)))
        if not urls:
            raise ValueError(f"member {name} has no peer URL")
        members.append(NewMember(identity.member_id(urls, token), name, urls))
    _require_unique("member name", [member.name for member in members])
    _require_unique("peer URL", [url for member in members for url in member.peer_urls])
    return NewCluster(tuple(sorted(members, key=lambda member: member.id)))


def _normalize_url(url: str) -> str:
    """Return a peer URL as etcd spells it when it computes a member ID (client/pkg/types/urls.go)."""
    scheme, colon, rest = url.strip().partition(":")
    normalized = scheme.lower() + colon + rest
    if not _PEER_URL.fullmatch(normalized):
        raise ValueError(f"peer URL {url!r} does not have the form http://HOST:PORT or https://HOST:PORT")
    return normalized


def _require_unique(what: str, values: list[str]) -> None:
    for value in values:
        if values.count(value) > 1:
            raise ValueError(f"{what} {value} is used twice")


def db_writes(bolt: Bolt, cluster: NewCluster, bump: int) -> list[tuple[int, bytes]]:
    """Return the offsets and bytes that turn a copy of a db into the new cluster's. Raises EtcdFileError.

    ``bump`` is added to the revision of the last record. etcd takes its revision from the last record, and resumes a
    scheduled compaction when it starts (mvcc/kvstore.go, restore), so a bump needs no support from the server.
    """
    try:
        edit = Edit(bolt)
        meta = edit.read(b"meta")
        meta[b"consistent_index"] = struct.pack(">Q", cluster.index)
        meta.pop(b"term", None)
        if dbfile.keeps_term(edit.read(b"cluster").get(b"clusterVersion", b"").decode("ascii", "replace")):
            meta[b"term"] = struct.pack(">Q", TERM)
        if bump:
            last = edit.last_key(b"key")
            revision = dbfile.parse_revision(last)[0] if last else 0
            if not 0 < bump <= _MAX_REVISION - revision:
                raise EtcdFileError(bolt.path, f"revision {revision} cannot be bumped by {bump}")
            marker = struct.pack(">qcq", revision + bump, b"_", 0)
            edit.append(b"key", marker, b"")
            meta[b"scheduledCompactRev"] = marker
        edit.replace(b"meta", meta)
        edit.replace(b"members", {b"%x" % member.id: _member_record(member) for member in cluster.members})
        edit.replace(b"members_removed", {})
        return edit.finish()
    except (BadPage, WireError) as err:
        raise EtcdFileError(bolt.path, str(err)) from err


def write_wal(write: Callable[[bytes], object], cluster: NewCluster, name: str, requests: Iterable[bytes] = ()) -> int:
    """Write the first WAL segment of the member ``name``, and return its last index.

    Each of ``requests`` becomes a committed entry, which etcd applies when it starts.
    """
    (own_id,) = (member.id for member in cluster.members if member.name == name)
    voters = cluster.conf_state.voters
    writer = writing.RecordWriter(write)
    record = writer.write_record
    record(scan.CRC, b"")
    record(scan.METADATA, messages.encode_wal_metadata(own_id, identity.cluster_id(voters)))
    record(scan.SNAPSHOT, messages.encode_snapshot_record(SnapshotRecord(0, 0, None)))
    for index, member in enumerate(cluster.members, 1):
        # raftpb.ConfChange {1 id, 2 type, 3 node_id, 4 context}; type 0 adds a voter
        change = int_field(1, 0) + int_field(2, 0) + int_field(3, member.id) + bytes_field(4, _member_record(member))
        record(scan.ENTRY, messages.encode_entry(Entry(messages.ENTRY_CONF_CHANGE, TERM, index, change)))
    record(scan.STATE, messages.encode_hard_state(HardState(TERM, voters[0], cluster.index)))
    # The survey recognizes a restore by this record's place after the entries (waldir.restored_at).
    record(scan.SNAPSHOT, messages.encode_snapshot_record(SnapshotRecord(cluster.index, TERM, cluster.conf_state)))
    last = writer.write_requests(TERM, cluster.index, requests)
    if last > cluster.index:
        record(scan.STATE, messages.encode_hard_state(HardState(TERM, voters[0], last)))
    return last


def snap_file(cluster: NewCluster) -> tuple[str, bytes]:
    """Return the name and contents of the .snap file. :mod:`requorum.etcd.raft.snapfile` describes its format."""
    metadata = bytes_field(1, messages.encode_conf_state(cluster.conf_state))
    metadata += int_field(2, cluster.index) + int_field(3, TERM)
    snapshot = bytes_field(1, _v2_store(cluster).encode()) + bytes_field(2, metadata)
    return f"{TERM:016x}-{cluster.index:016x}.snap", int_field(1, crc32c(snapshot)) + bytes_field(2, snapshot)


def _v2_store(cluster: NewCluster) -> str:
    """Return a v2 store with only the peer URLs. Members publish their names when they start."""
    members = {}
    for position, member in enumerate(cluster.members):
        path, index = f"/0/members/{member.id:x}", position + 1
        urls = _json({"peerURLs": list(member.peer_urls)})
        attributes: dict[str, object] = {"raftAttributes": _v2_node(f"{path}/raftAttributes", index, urls)}
        members[f"{member.id:x}"] = _v2_node(path, index, attributes)
    top = {"0": _v2_node("/0", 0, {"members": _v2_node("/0/members", 1, members)}), "1": _v2_node("/1", 0, {})}
    return _json({"Root": _v2_node("/", 0, top), "CurrentIndex": len(members), "CurrentVersion": 2})


def _v2_node(path: str, index: int, content: str | dict[str, object]) -> object:
    """Return a key if ``content`` is a string, or else a directory (etcdserver/api/v2store/node.go)."""
    return {
        "Path": path,
        "CreatedIndex": index,
        "ModifiedIndex": index,
        "ExpireTime": "0001-01-01T00:00:00Z",
        "Value": content if isinstance(content, str) else "",
        "Children": None if isinstance(content, str) else content,
    }


def _member_record(member: NewMember) -> bytes:
    return _json({"id": member.id, "peerURLs": list(member.peer_urls), "name": member.name}).encode()


def _json(value: object) -> str:
    return json.dumps(value, separators=(",", ":"))
