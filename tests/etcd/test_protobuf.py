"""Check the built-in protobuf codec against the protobuf library, using etcd's field numbers."""

from typing import Any

import pytest
from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from google.protobuf.message import DecodeError, Message
from hypothesis import example, given, settings
from hypothesis import strategies as st

from requorum.etcd import messages, protowire
from requorum.etcd.messages import ConfChange, ConfState, Entry, HardState, SnapshotRecord
from requorum.etcd.protowire import WireError
from requorum.etcd.replay import requests
from requorum.etcd.replay.requests import Compare, DeleteRange, Other, Put, Range, Txn

_KINDS = {
    "u64": descriptor_pb2.FieldDescriptorProto.TYPE_UINT64,
    "u32": descriptor_pb2.FieldDescriptorProto.TYPE_UINT32,
    "i64": descriptor_pb2.FieldDescriptorProto.TYPE_INT64,
    "i32": descriptor_pb2.FieldDescriptorProto.TYPE_INT32,
    "bool": descriptor_pb2.FieldDescriptorProto.TYPE_BOOL,
    "bytes": descriptor_pb2.FieldDescriptorProto.TYPE_BYTES,
    "string": descriptor_pb2.FieldDescriptorProto.TYPE_STRING,
}

# message: {field: (number, type)}. A non-scalar type is a message name, and "*" marks a repeated field.
_SCHEMA: dict[str, dict[str, tuple[int, str]]] = {
    "Entry": {"type": (1, "i32"), "term": (2, "u64"), "index": (3, "u64"), "data": (4, "bytes")},
    "HardState": {"term": (1, "u64"), "vote": (2, "u64"), "commit": (3, "u64")},
    "ConfState": {
        "voters": (1, "u64*"),
        "learners": (2, "u64*"),
        "voters_outgoing": (3, "u64*"),
        "learners_next": (4, "u64*"),
        "auto_leave": (5, "bool"),
    },
    "ConfChange": {"id": (1, "u64"), "type": (2, "i32"), "node_id": (3, "u64"), "context": (4, "bytes")},
    "ConfChangeSingle": {"type": (1, "i32"), "node_id": (2, "u64")},
    "ConfChangeV2": {"transition": (1, "i32"), "changes": (2, "ConfChangeSingle*"), "context": (3, "bytes")},
    "Record": {"type": (1, "i64"), "crc": (2, "u32"), "data": (3, "bytes")},
    "SnapshotMark": {"index": (1, "u64"), "term": (2, "u64"), "conf_state": (3, "ConfState")},
    "Metadata": {"node_id": (1, "u64"), "cluster_id": (2, "u64")},
    "KeyValue": {
        "key": (1, "bytes"),
        "create_revision": (2, "i64"),
        "mod_revision": (3, "i64"),
        "version": (4, "i64"),
        "value": (5, "bytes"),
        "lease": (6, "i64"),
    },
    "PutRequest": {
        "key": (1, "bytes"),
        "value": (2, "bytes"),
        "lease": (3, "i64"),
        "prev_kv": (4, "bool"),
        "ignore_value": (5, "bool"),
        "ignore_lease": (6, "bool"),
    },
    "DeleteRangeRequest": {"key": (1, "bytes"), "range_end": (2, "bytes"), "prev_kv": (3, "bool")},
    "RangeRequest": {"key": (1, "bytes"), "range_end": (2, "bytes"), "limit": (3, "i64"), "revision": (4, "i64")},
    "Compare": {
        "result": (1, "i32"),
        "target": (2, "i32"),
        "key": (3, "bytes"),
        "version": (4, "i64"),
        "create_revision": (5, "i64"),
        "mod_revision": (6, "i64"),
        "value": (7, "bytes"),
        "lease": (8, "i64"),
        "range_end": (64, "bytes"),
    },
    "RequestOp": {
        "request_range": (1, "RangeRequest"),
        "request_put": (2, "PutRequest"),
        "request_delete_range": (3, "DeleteRangeRequest"),
        "request_txn": (4, "TxnRequest"),
    },
    "TxnRequest": {"compare": (1, "Compare*"), "success": (2, "RequestOp*"), "failure": (3, "RequestOp*")},
    "CompactionRequest": {"revision": (1, "i64"), "physical": (2, "bool")},
    "LeaseGrantRequest": {"TTL": (1, "i64"), "ID": (2, "i64")},
    "LeaseRevokeRequest": {"ID": (1, "i64")},
    "AlarmRequest": {"action": (1, "i32"), "memberID": (2, "u64"), "alarm": (3, "i32")},
    "ClusterVersionSetRequest": {"ver": (1, "string")},
    "RequestHeader": {"ID": (1, "u64"), "username": (2, "string"), "auth_revision": (3, "u64")},
    "V2Request": {"ID": (1, "u64"), "Method": (2, "string"), "Path": (3, "string"), "Val": (4, "string")},
    "InternalRaftRequest": {
        "header": (100, "RequestHeader"),
        "ID": (1, "u64"),
        "v2": (2, "V2Request"),
        "range": (3, "RangeRequest"),
        "put": (4, "PutRequest"),
        "delete_range": (5, "DeleteRangeRequest"),
        "txn": (6, "TxnRequest"),
        "compaction": (7, "CompactionRequest"),
        "lease_grant": (8, "LeaseGrantRequest"),
        "lease_revoke": (9, "LeaseRevokeRequest"),
        "alarm": (10, "AlarmRequest"),
        "auth_enable": (1000, "LeaseRevokeRequest"),
        "authenticate": (1012, "LeaseRevokeRequest"),
        "cluster_version_set": (1300, "ClusterVersionSetRequest"),
    },
}


def _build(schema: dict[str, dict[str, tuple[int, str]]]) -> dict[str, type[Message]]:
    """Build proto2 message classes, which write every field that is set, as gogoproto does for raftpb."""
    file = descriptor_pb2.FileDescriptorProto(name="etcd_on_disk.proto", package="disk", syntax="proto2")
    for name, fields in schema.items():
        message = file.message_type.add(name=name)
        for field, (number, kind) in fields.items():
            base = kind.rstrip("*")
            descriptor = message.field.add(
                name=field,
                number=number,
                label=(
                    descriptor_pb2.FieldDescriptorProto.LABEL_REPEATED
                    if kind.endswith("*")
                    else descriptor_pb2.FieldDescriptorProto.LABEL_OPTIONAL
                ),
                type=_KINDS.get(base, descriptor_pb2.FieldDescriptorProto.TYPE_MESSAGE),
            )
            if base not in _KINDS:
                descriptor.type_name = f".disk.{base}"
    pool = descriptor_pool.DescriptorPool()
    pool.Add(file)
    return {name: message_factory.GetMessageClass(pool.FindMessageTypeByName(f"disk.{name}")) for name in schema}


_CLASSES = _build(_SCHEMA)

U64 = st.integers(0, (1 << 64) - 1)
I64 = st.integers(-(1 << 63), (1 << 63) - 1)
INDEX = st.integers(1, (1 << 64) - 1)
BODY = st.binary(max_size=40)
few_examples = settings(max_examples=60)


def proto(name: str, **values: Any) -> Any:
    """Build a message with the protobuf library."""
    return _CLASSES[name](**values)


def encoded(name: str, **values: Any) -> bytes:
    """Encode a message with the protobuf library."""
    return bytes(proto(name, **values).SerializeToString())


def decoded(name: str, data: bytes) -> Any:
    """Decode a message with the protobuf library."""
    message: Any = _CLASSES[name]()
    message.ParseFromString(data)
    return message


def request_entry(**values: Any) -> Entry:
    """Return an entry that contains an InternalRaftRequest."""
    return Entry(0, 1, 1, encoded("InternalRaftRequest", header=proto("RequestHeader", ID=7), **values))


@few_examples
@given(value=U64)
@example(value=0)
@example(value=(1 << 64) - 1)
def test_varints_round_trip(value: int) -> None:
    data = protowire.varint(value)
    assert protowire.read_varint(data + b"\xff", 0) == (value, len(data))
    assert data == encoded("HardState", term=value)[1:]


@few_examples
@given(value=I64)
def test_signed_numbers_are_twos_complement(value: int) -> None:
    """An int64 is written in ten bytes when negative, and read back with its sign."""
    assert protowire.int_field(2, value) == encoded("KeyValue", create_revision=value)
    assert protowire.signed(protowire.read_varint(protowire.varint(value), 0)[0]) == value


@pytest.mark.parametrize(
    "data",
    [b"\x80", b"\xff" * 9, b"\xff" * 10, b"\xff" * 9 + b"\x02", b"\x80" * 11 + b"\x00"],
    ids=["unterminated", "nine", "ten", "65 bits", "padded"],
)
def test_truncated_or_oversized_varint_is_rejected(data: bytes) -> None:
    with pytest.raises(WireError):
        protowire.read_varint(data, 0)


@pytest.mark.parametrize(
    "data",
    [b"\x00\x01", b"\x0b\x0c", b"\x0e", b"\x0f", b"\x0a\x05abcd", b"\x0d\x00\x00\x00", b"\x09" + bytes(7), b"\x0a"],
)
def test_malformed_message_is_rejected(data: bytes) -> None:
    """Field number 0, groups, unknown wire types and fields that run past the end are errors."""
    with pytest.raises(WireError):
        list(protowire.fields(data))


@settings(max_examples=300)
@given(data=st.binary(max_size=60))
def test_every_accepted_message_is_also_accepted_by_protobuf(data: bytes) -> None:
    try:
        fields = list(protowire.fields(data))
    except WireError:
        return
    if any(number >= 1 << 29 for number, _, _ in fields):
        return  # beyond protobuf's largest field number
    try:
        message = decoded("LeaseRevokeRequest", data)
    except DecodeError:
        pytest.fail(f"the library refuses {data.hex()}")
    last = [value for number, wire, value in fields if number == 1 and wire == protowire.VARINT]
    assert not last or protowire.signed(int(last[-1])) == message.ID


@few_examples
@given(kind=st.integers(0, 2), term=U64, index=INDEX, data=BODY)
def test_entry_encoding_matches_protobuf(kind: int, term: int, index: int, data: bytes) -> None:
    """Empty data is omitted."""
    entry = Entry(kind, term, index, data)
    values: dict[str, Any] = {"type": kind, "term": term, "index": index, **({"data": data} if data else {})}
    assert messages.encode_entry(entry) == encoded("Entry", **values)
    assert messages.decode_entry(messages.encode_entry(entry)) == entry


@pytest.mark.parametrize("data", [b"", encoded("Entry", type=3, index=1), encoded("Entry", type=0, term=4)])
def test_an_entry_without_an_index_or_of_an_unknown_type_is_refused(data: bytes) -> None:
    """Raft indexes start at 1, and there are three entry types."""
    with pytest.raises(WireError):
        messages.decode_entry(data)


@few_examples
@given(term=U64, vote=U64, commit=U64)
def test_hard_state_encoding_matches_protobuf(term: int, vote: int, commit: int) -> None:
    """All three fields are always written."""
    state = HardState(term, vote, commit)
    assert messages.encode_hard_state(state) == encoded("HardState", term=term, vote=vote, commit=commit)
    if term or not (vote or commit):
        assert messages.decode_hard_state(messages.encode_hard_state(state)) == state
    else:
        with pytest.raises(WireError):
            messages.decode_hard_state(messages.encode_hard_state(state))


@pytest.mark.parametrize("data", ["1801", "1001", "08011002080118", "0801100218010801", "20010801", "0a0100"])
def test_invalid_hard_state_is_rejected(data: str) -> None:
    """Term 0 cannot have a vote or a commit. The fields must be varints, in order, and not repeated."""
    with pytest.raises(WireError):
        messages.decode_hard_state(bytes.fromhex(data))


@few_examples
@given(node=U64, cluster=U64)
def test_wal_metadata_encoding_matches_protobuf(node: int, cluster: int) -> None:
    data = messages.encode_wal_metadata(node, cluster)
    assert data == encoded("Metadata", node_id=node, cluster_id=cluster)
    assert messages.decode_wal_metadata(data) == (node, cluster)


conf_states = st.builds(
    ConfState,
    voters=st.lists(U64, max_size=5).map(tuple),
    learners=st.lists(U64, max_size=3).map(tuple),
    voters_outgoing=st.lists(U64, max_size=3).map(tuple),
)


def conf_state_of(state: ConfState) -> Any:
    """Build a ConfState with the protobuf library, setting auto_leave explicitly as etcd does."""
    return proto(
        "ConfState",
        voters=state.voters,
        learners=state.learners,
        voters_outgoing=state.voters_outgoing,
        auto_leave=False,
    )


@few_examples
@given(state=conf_states)
def test_conf_state_encoding_matches_protobuf(state: ConfState) -> None:
    """IDs are written unpacked, but packed IDs can be read too."""
    assert messages.encode_conf_state(state) == conf_state_of(state).SerializeToString()
    assert messages.decode_conf_state(messages.encode_conf_state(state)) == state
    packed = b"".join(
        protowire.bytes_field(number, b"".join(protowire.varint(member_id) for member_id in ids))
        for number, ids in ((1, state.voters), (2, state.learners), (3, state.voters_outgoing))
    )
    assert messages.decode_conf_state(packed) == state


@few_examples
@given(index=U64, term=U64, state=st.none() | conf_states)
def test_snapshot_record_encoding_matches_protobuf(index: int, term: int, state: ConfState | None) -> None:
    """walpb.Snapshot has a ConfState in etcd 3.5, but not in 3.4."""
    mark = SnapshotRecord(index, term, state)
    values: dict[str, Any] = {"index": index, "term": term}
    if state is not None:
        values["conf_state"] = conf_state_of(state)
    assert messages.encode_snapshot_record(mark) == encoded("SnapshotMark", **values)
    assert messages.decode_snapshot_record(messages.encode_snapshot_record(mark)) == mark


@few_examples
@given(change_id=U64, kind=st.integers(0, 3), node=U64, context=BODY)
def test_v1_and_v2_conf_changes_are_decoded(change_id: int, kind: int, node: int, context: bytes) -> None:
    entry = Entry(1, 1, 1, encoded("ConfChange", id=change_id, type=kind, node_id=node, context=context))
    assert messages.decode_conf_change(entry) == (ConfChange(kind, node, context, change_id),)
    singles = [proto("ConfChangeSingle", type=kind, node_id=node), proto("ConfChangeSingle", type=0, node_id=5)]
    both = Entry(2, 1, 1, encoded("ConfChangeV2", transition=0, changes=singles, context=context))
    assert messages.decode_conf_change(both) == (ConfChange(kind, node, b""), ConfChange(0, 5, b""))


@few_examples
@given(key=BODY, create=I64, mod=I64, version=I64, value=BODY, lease=I64)
def test_key_value_decoding_matches_protobuf(
    key: bytes, create: int, mod: int, version: int, value: bytes, lease: int
) -> None:
    data = encoded(
        "KeyValue",
        key=key,
        create_revision=create,
        mod_revision=mod,
        version=version,
        value=value,
        lease=lease,
    )
    assert messages.decode_key_value(data) == messages.KeyValue(key, create, mod, version, value, lease)


@few_examples
@given(key=BODY, value=BODY, lease=I64, keep_value=st.booleans(), keep_lease=st.booleans(), prev=st.booleans())
def test_put_requests_are_decoded(
    key: bytes, value: bytes, lease: int, keep_value: bool, keep_lease: bool, prev: bool
) -> None:
    body = proto(
        "PutRequest",
        key=key,
        value=value,
        lease=lease,
        prev_kv=prev,
        ignore_value=keep_value,
        ignore_lease=keep_lease,
    )
    assert requests.request_of(request_entry(put=body)) == Put(key, value, lease, keep_value, keep_lease)


@few_examples
@given(
    result=st.integers(0, 3),
    target=st.sampled_from([(0, "version"), (1, "create_revision"), (2, "mod_revision"), (3, "value"), (4, "lease")]),
    number=I64,
    value=BODY,
    end=BODY,
    revision=I64,
)
def test_transactions_are_decoded(
    result: int, target: tuple[int, str], number: int, value: bytes, end: bytes, revision: int
) -> None:
    """This covers every kind of condition and operation, and a nested transaction."""
    kind, name = target
    condition = proto("Compare", result=result, target=kind, key=b"g", range_end=end)
    setattr(condition, name, value if name == "value" else number)
    put = proto("RequestOp", request_put=proto("PutRequest", key=b"p", value=value))
    delete = proto("RequestOp", request_delete_range=proto("DeleteRangeRequest", key=b"d", range_end=end))
    read = proto("RequestOp", request_range=proto("RangeRequest", key=b"r", revision=revision))
    inner = proto("RequestOp", request_txn=proto("TxnRequest", failure=[delete]))
    body = proto("TxnRequest", compare=[condition], success=[put, read], failure=[inner, delete])
    expected_condition = Compare(
        result, kind, b"g", end, 0 if name == "value" else number, value if name == "value" else b""
    )
    expected_delete = DeleteRange(b"d", end)
    assert requests.request_of(request_entry(txn=body)) == Txn(
        (expected_condition,),
        (Put(b"p", value, 0, False, False), Range(revision, b"r")),
        (Txn((), (), (expected_delete,)), expected_delete),
    )


@pytest.mark.parametrize(
    ("values", "expected"),
    [
        ({"compaction": proto("CompactionRequest", revision=9, physical=True)}, requests.Compaction(9)),
        ({"lease_grant": proto("LeaseGrantRequest", TTL=60, ID=12)}, requests.Grant(12, 60)),
        ({"lease_grant": proto("LeaseGrantRequest", TTL=60, ID=-12)}, requests.Grant(-12, 60)),
        ({"lease_revoke": proto("LeaseRevokeRequest", ID=12)}, requests.Revoke(12)),
        ({"alarm": proto("AlarmRequest", action=1, memberID=3, alarm=1)}, requests.AlarmChange(True, 3, "NOSPACE")),
        ({"alarm": proto("AlarmRequest", action=2, memberID=3, alarm=1)}, requests.AlarmChange(False, 3, "NOSPACE")),
        ({"range": proto("RangeRequest", key=b"k")}, Other("range", False)),
        ({"auth_enable": proto("LeaseRevokeRequest")}, Other("auth", False)),
        ({"authenticate": proto("LeaseRevokeRequest")}, Other("auth", False)),
        ({"cluster_version_set": proto("ClusterVersionSetRequest", ver="3.5.0")}, Other("cluster version", True)),
        ({"v2": proto("V2Request", ID=1, Method="PUT", Path="/0/version")}, Other("nothing", False)),
        ({}, Other("nothing", False)),
    ],
)
def test_other_requests_are_identified_by_field_number(values: dict[str, Any], expected: requests.Request) -> None:
    assert requests.request_of(request_entry(**values)) == expected


def test_listing_alarms_is_not_an_alarm_change() -> None:
    """``etcdctl endpoint health`` logs an AlarmRequest with action GET, which blocks no writes."""
    listed = requests.request_of(request_entry(alarm=proto("AlarmRequest")))
    assert not isinstance(listed, requests.AlarmChange)


@pytest.mark.parametrize("method", ["PUT", "GET", "POST", "DELETE", "QGET", "SYNC"])
def test_raw_v2_request_is_not_mistaken_for_a_put(method: str) -> None:
    """etcd 3.4 and 3.5 log a member's URLs as a raw v2 request, which uses field 4 as a put does."""
    body = encoded("V2Request", ID=5, Method=method, Path="/0/members/1/attributes", Val='{"name":"m1"}')
    assert requests.request_of(Entry(0, 1, 1, body)) == Other("v2 request", True)


def test_empty_entries_and_conf_changes_are_identified() -> None:
    assert requests.request_of(Entry(0, 1, 1, b"")) == Other("new leader", False)
    assert requests.request_of(Entry(1, 1, 1, b"\x08\x01")) == Other("configuration change", True)


def test_excessively_nested_transaction_is_rejected() -> None:
    txn = proto("TxnRequest", success=[proto("RequestOp", request_put=proto("PutRequest", key=b"k"))])
    for _ in range(requests.MAX_NESTING + 1):
        txn = proto("TxnRequest", success=[proto("RequestOp", request_txn=txn)])
    with pytest.raises(WireError):
        requests.request_of(request_entry(txn=txn))


@pytest.mark.parametrize("data", [b"{", b"\xff", b"", b"[" * 100_000], ids=["truncated", "not UTF-8", "empty", "deep"])
def test_invalid_json_is_a_wire_error(data: bytes) -> None:
    with pytest.raises(WireError):
        messages.decode_json(data)
