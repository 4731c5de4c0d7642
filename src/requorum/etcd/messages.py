"""Encode and decode the raft and MVCC protobuf messages that etcd stores on disk.

Field numbers come from raftpb/raft.proto, walpb/record.proto, mvccpb/kv.proto and etcdserverpb/*.proto in v3.5.30, and
are the same in 3.4 and 3.6. On malformed input, all ``decode_*`` functions raise
:class:`~requorum.etcd.protowire.WireError`.
"""

import json
import re
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, List, Optional, Tuple, Union

from requorum.etcd import protowire
from requorum.etcd.checksum import Buffer
from requorum.etcd.protowire import WireError, signed

ENTRY_NORMAL, ENTRY_CONF_CHANGE, ENTRY_CONF_CHANGE_V2 = 0, 1, 2
ADD_NODE, REMOVE_NODE, UPDATE_NODE, ADD_LEARNER_NODE = 0, 1, 2, 3
BOOTSTRAP_TERM = 1


@dataclass(frozen=True)
class Entry:
    """One raft log entry. ``data`` is empty for the no-op of a new leader."""

    type: int
    term: int
    index: int
    data: bytes


@dataclass(frozen=True)
class HardState:
    """Raft's persistent state. ``commit`` can be stale, because etcd does not fsync if only the commit index changed."""

    term: int
    vote: int
    commit: int


@dataclass(frozen=True)
class ConfState:
    """The voters and learners of one configuration, by member id."""

    voters: Tuple[int, ...] = ()
    learners: Tuple[int, ...] = ()
    voters_outgoing: Tuple[int, ...] = ()


@dataclass(frozen=True)
class SnapshotRecord:
    """A WAL snapshot record (walpb.Snapshot), which identifies a .snap file by index and term."""

    index: int
    term: int
    conf_state: Optional[ConfState]


@dataclass(frozen=True)
class ConfChange:
    """A membership change for one member. ``context`` is etcd's JSON description of the added or updated member."""

    type: int
    node_id: int
    context: bytes
    change_id: int = 0


@dataclass(frozen=True)
class KeyValue:
    """A record in the ``key`` bucket. Revisions are main revisions, and ``lease`` is 0 if the key has no lease."""

    key: bytes
    create_revision: int
    mod_revision: int
    version: int
    value: bytes
    lease: int


def _varint_fields(data: Buffer, max_field: int) -> List[int]:
    """Return a message's varint fields up to ``max_field``, indexed by field number. Missing fields are 0."""
    values = [0] * (max_field + 1)
    for number, wire, value in protowire.fields(data):
        if number <= max_field and wire == protowire.VARINT:
            assert isinstance(value, int)
            values[number] = value
    return values


def as_int(value: Union[int, bytes]) -> int:
    """Return the value of a varint field. Raises WireError for any other wire type."""
    if not isinstance(value, int):
        raise WireError("expected an integer in a protobuf field, but found bytes")
    return value


def as_bytes(value: Union[int, bytes]) -> bytes:
    """Return the value of a length-delimited field. Raises WireError if the field is a varint."""
    if isinstance(value, int):
        raise WireError("expected bytes in a protobuf field, but found an integer")
    return value


def decode_entry(data: Buffer) -> Entry:
    """Decode a raftpb.Entry."""
    kind = term = index = 0
    payload = b""
    for number, _, value in protowire.fields(data):
        if number == 1:
            kind = as_int(value)
        elif number == 2:
            term = as_int(value)
        elif number == 3:
            index = as_int(value)
        elif number == 4:
            payload = as_bytes(value)
    if kind > ENTRY_CONF_CHANGE_V2 or index == 0:
        raise WireError(f"invalid raft entry (type {kind}, index {index})")
    return Entry(kind, term, index, payload)


def encode_entry(entry: Entry) -> bytes:
    """Encode a raftpb.Entry, byte for byte as etcd does."""
    encoded = (
        protowire.int_field(1, entry.type) + protowire.int_field(2, entry.term) + protowire.int_field(3, entry.index)
    )
    return encoded + protowire.bytes_field(4, entry.data) if entry.data else encoded


_VARINT = rb"([\x80-\xff]{0,8}[\x00-\x7f])"
_HARD_STATE = re.compile(rb"(\x08[\x80-\xff]*[\x00-\x7f]\x10[\x80-\xff]*[\x00-\x7f])\x18" + _VARINT, re.DOTALL)


@lru_cache(maxsize=8)
def _term_and_vote(data: bytes) -> Tuple[int, int]:
    """Decode the term and vote of a hard state. The result is cached because they rarely change."""
    _, term, vote = _varint_fields(data, 2)
    return term, vote


def decode_hard_state(data: Buffer) -> HardState:
    """Decode a raftpb.HardState, rejecting unknown or out-of-order fields.

    Missing fields are accepted, because etcd 3.7 omits those whose value is zero.
    """
    match = _HARD_STATE.fullmatch(data)
    if match:  # fast path for etcd's usual encoding, since every second WAL record is a hard state
        term, vote = _term_and_vote(match[1])
        if term:
            return HardState(term, vote, _varint(match[2], 0)[0])
    numbers, last = [0, 0, 0, 0], 0
    for number, _, value in protowire.fields(data):
        if not last < number <= 3 or not isinstance(value, int):
            raise WireError("invalid raft hard state")
        numbers[number], last = value, number
    _, term, vote, commit = numbers
    if not term and (vote or commit):
        raise WireError("invalid raft hard state")
    return HardState(term, vote, commit)


def encode_hard_state(state: HardState) -> bytes:
    """Encode a raftpb.HardState."""
    return (
        protowire.int_field(1, state.term) + protowire.int_field(2, state.vote) + protowire.int_field(3, state.commit)
    )


def decode_wal_metadata(data: Buffer) -> Tuple[int, int]:
    """Decode an etcdserverpb.Metadata into (member id, cluster id)."""
    _, node, cluster = _varint_fields(data, 2)
    return node, cluster


def encode_wal_metadata(node: int, cluster: int) -> bytes:
    """Encode an etcdserverpb.Metadata."""
    return protowire.int_field(1, node) + protowire.int_field(2, cluster)


def _id_list(value: Union[int, bytes]) -> List[int]:
    if isinstance(value, int):
        return [value]
    ids, offset = [], 0
    while offset < len(value):
        number, offset = protowire.read_varint(value, offset)
        ids.append(number)
    return ids


def decode_conf_state(data: Buffer) -> ConfState:
    """Decode a raftpb.ConfState. The id lists can be packed or unpacked."""
    lists: List[List[int]] = [[], [], [], []]
    for number, _, value in protowire.fields(data):
        if number in (1, 2, 3):
            lists[number] += _id_list(value)
    return ConfState(tuple(lists[1]), tuple(lists[2]), tuple(lists[3]))


def encode_conf_state(state: ConfState) -> bytes:
    """Encode a raftpb.ConfState."""
    encoded = b"".join(protowire.int_field(1, voter) for voter in state.voters)
    encoded += b"".join(protowire.int_field(2, learner) for learner in state.learners)
    encoded += b"".join(protowire.int_field(3, member_id) for member_id in state.voters_outgoing)
    return encoded + protowire.int_field(5, 0)


def decode_snapshot_record(data: Buffer) -> SnapshotRecord:
    """Decode a walpb.Snapshot. Only etcd 3.5 and later include the ConfState."""
    index = term = 0
    conf = None
    for number, _, value in protowire.fields(data):
        if number == 1:
            index = as_int(value)
        elif number == 2:
            term = as_int(value)
        elif number == 3:
            conf = decode_conf_state(as_bytes(value))
    return SnapshotRecord(index, term, conf)


def encode_snapshot_record(mark: SnapshotRecord) -> bytes:
    """Encode a walpb.Snapshot."""
    encoded = protowire.int_field(1, mark.index) + protowire.int_field(2, mark.term)
    return encoded + protowire.bytes_field(3, encode_conf_state(mark.conf_state)) if mark.conf_state else encoded


def comparable(entry: Entry) -> Entry:
    """Return an entry without the part in which the members of one cluster may differ.

    No leader replicates the bootstrap entries of term 1. Each member writes them from its own ``initial-cluster``, where
    a peer's name can have another spelling, such as a space after the comma. The member ID covers the peer URLs.
    """
    if entry.term != BOOTSTRAP_TERM or entry.type != ENTRY_CONF_CHANGE:
        return entry
    try:
        (change,) = decode_conf_change(entry)
    except WireError:
        return entry
    data = protowire.int_field(2, change.type) + protowire.int_field(3, change.node_id)
    return Entry(entry.type, entry.term, entry.index, data)


def decode_conf_change(entry: Entry) -> Tuple[ConfChange, ...]:
    """Decode the membership changes in an entry: one for a ConfChange, or possibly several for a ConfChangeV2."""
    if entry.type == ENTRY_CONF_CHANGE:
        kind = node = change_id = 0
        context = b""
        for number, _, value in protowire.fields(entry.data):
            if number == 1:
                change_id = as_int(value)
            elif number == 2:
                kind = as_int(value)
            elif number == 3:
                node = as_int(value)
            elif number == 4:
                context = as_bytes(value)
        return (ConfChange(kind, node, context, change_id),)
    changes = []
    for number, _, value in protowire.fields(entry.data):
        if number == 2:
            _, kind, node = _varint_fields(as_bytes(value), 2)
            changes.append(ConfChange(kind, node, b""))
    return tuple(changes)


def decode_key_value(data: Buffer) -> KeyValue:
    """Decode an mvccpb.KeyValue."""
    key = value = b""
    numbers = [0] * 7
    for number, _, field in protowire.fields(data):
        if number == 1:
            key = as_bytes(field)
        elif number == 5:
            value = as_bytes(field)
        elif number in (2, 3, 4, 6):
            numbers[number] = signed(as_int(field))
    return KeyValue(key, numbers[2], numbers[3], numbers[4], value, numbers[6])


def encode_key_value(record: KeyValue) -> bytes:
    """Encode a record byte for byte as etcd does. A deletion's record has only a key."""
    numbers = enumerate((record.create_revision, record.mod_revision, record.version), 2)
    return (
        protowire.bytes_field(1, record.key)
        + b"".join(protowire.int_field(number, value) for number, value in numbers if value)
        + (protowire.bytes_field(5, record.value) if record.value else b"")
        + (protowire.int_field(6, record.lease) if record.lease else b"")
    )


def scan_key_value(raw: bytes, position: int, end: int) -> Optional[Tuple[int, int, int, int]]:
    """Return (key start, key end, mod_revision, lease) for the KeyValue in ``raw[position:end]``.

    This runs for every record of a db, so it avoids allocations and calls. It handles only etcd's own encoding, with
    each field once and in order. For anything else it returns None, and the caller must use :func:`decode_key_value`.
    """
    mod = lease = 0
    try:
        if position + 2 > end or raw[position] != 0x0A:
            return None
        size, key_start = raw[position + 1], position + 2
        if size > 0x7F:
            size, key_start = _varint(raw, position + 1)
        pos = key_end = key_start + size
        if pos < end and raw[pos] == 0x10:  # create_revision
            pos, limit = pos + 1, pos + 9
            while raw[pos] > 0x7F and pos < limit:
                pos += 1
            if raw[pos] > 0x7F:
                return None
            pos += 1
        if pos < end and raw[pos] == 0x18:
            byte, pos, shift = raw[pos + 1], pos + 2, 7
            mod = byte & 0x7F
            while byte > 0x7F and shift < 63:
                byte = raw[pos]
                mod |= (byte & 0x7F) << shift
                pos, shift = pos + 1, shift + 7
            if byte > 0x7F:
                return None
        if pos < end and raw[pos] == 0x20:  # version
            pos, limit = pos + 1, pos + 9
            while raw[pos] > 0x7F and pos < limit:
                pos += 1
            if raw[pos] > 0x7F:
                return None
            pos += 1
        if pos < end and raw[pos] == 0x2A:
            size, pos = raw[pos + 1], pos + 2
            if size > 0x7F:  # most value lengths are two-byte varints
                size, pos = (size & 0x7F | raw[pos] << 7, pos + 1) if raw[pos] <= 0x7F else _varint(raw, pos - 1)
            pos += size
        if pos < end and raw[pos] == 0x30:
            lease, pos = _varint(raw, pos + 1)
    except IndexError:
        return None
    return (key_start, key_end, mod, lease) if pos == end else None


def _varint(raw: bytes, offset: int) -> Tuple[int, int]:
    """Return the varint at ``offset`` and its end offset. Raises IndexError if it is longer than nine bytes."""
    value = shift = 0
    while shift < 63:
        byte = raw[offset]
        value |= (byte & 0x7F) << shift
        offset, shift = offset + 1, shift + 7
        if byte <= 0x7F:
            return value, offset
    raise IndexError


def decode_json(data: Buffer) -> Any:
    """Decode a JSON value from one of etcd's cluster metadata buckets."""
    try:
        return json.loads(bytes(data))
    except (ValueError, RecursionError) as err:
        raise WireError(f"invalid JSON: {err}") from err
