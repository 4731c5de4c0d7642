"""Decode WAL entries with protobuf's native parser. Hosts lack it, so this module runs only on the operator's machine.

Invariant: every result and error is that of :mod:`requorum.etcd.replay.requests`. The two parsers treat repeated,
unknown and mistyped fields differently, so a native result is used only if it encodes back to the same bytes. That
holds for the puts, deletes and transactions that etcd writes. Everything else goes to the pure parser. The
functions that take whole batches skip that test. They rely on etcd having encoded each request.
"""

import functools
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, NamedTuple

from google.protobuf import descriptor_pb2, descriptor_pool, message_factory
from google.protobuf.message import DecodeError

from requorum.etcd import messages
from requorum.etcd.messages import Entry
from requorum.etcd.mvcc.records import KeyFilter
from requorum.etcd.protowire import WireError
from requorum.etcd.replay import requests, simulate
from requorum.etcd.replay.requests import Compare, DeleteRange, Op, Put, Range, Request, Txn

_Field = descriptor_pb2.FieldDescriptorProto
_BYTES, _INT, _UINT, _BOOL = _Field.TYPE_BYTES, _Field.TYPE_INT64, _Field.TYPE_UINT64, _Field.TYPE_BOOL
_MESSAGES: dict[str, dict[str, tuple[int, Any]]] = {
    "Entry": {"type": (1, _UINT), "term": (2, _UINT), "index": (3, _UINT), "data": (4, _BYTES)},
    "Request": {
        "id": (1, _UINT),
        "put": (4, "Put"),
        "delete": (5, "Delete"),
        "txn": (6, "Txn"),
        "header": (100, _BYTES),
    },
    "Op": {"range": (1, "Range"), "put": (2, "Put"), "delete": (3, "Delete"), "txn": (4, "Txn")},
    "Txn": {"compares": (1, "Compare"), "success": (2, "Op"), "failure": (3, "Op")},
    "Put": {
        "key": (1, _BYTES),
        "value": (2, _BYTES),
        "lease": (3, _INT),
        "prev_kv": (4, _BOOL),
        "ignore_value": (5, _BOOL),
        "ignore_lease": (6, _BOOL),
    },
    "Delete": {"key": (1, _BYTES), "end": (2, _BYTES), "prev_kv": (3, _BOOL)},
    "Range": {"key": (1, _BYTES), "end": (2, _BYTES), "limit": (3, _INT), "revision": (4, _INT)},
    "Compare": {
        "result": (1, _UINT),
        "target": (2, _UINT),
        "key": (3, _BYTES),
        "version": (4, _INT),
        "create": (5, _INT),
        "mod": (6, _INT),
        "value": (7, _BYTES),
        "lease": (8, _INT),
        "end": (64, _BYTES),
    },
    # The same messages, with only the fields that an update has, and at most one of each.
    "UpdateEntry": {"type": (1, _UINT), "term": (2, _UINT), "index": (3, _UINT), "data": (4, "UpdateRequest")},
    "UpdateRequest": {"txn": (6, "UpdateTxn"), "header": (100, _BYTES)},
    "UpdateTxn": {"compare": (1, "UpdateCompare"), "success": (2, "UpdateSuccess"), "failure": (3, "UpdateFailure")},
    "UpdateCompare": {"target": (2, _UINT), "key": (3, _BYTES), "mod": (6, _INT)},
    "UpdateSuccess": {"put": (2, "UpdatePut")},
    "UpdatePut": {"key": (1, _BYTES), "value": (2, _BYTES), "lease": (3, _INT)},
    "UpdateFailure": {"range": (1, "UpdateRange")},
    "UpdateRange": {"key": (1, _BYTES), "limit": (3, _INT)},
    # Concatenated messages parse as one, in which the operations of all transactions are merged.
    "AllEntries": {"terms": (2, _UINT), "indexes": (3, _UINT)},
    "AllRequests": {"puts": (4, "Put"), "deletes": (5, "Delete"), "txn": (6, "AllTxns"), "revokes": (9, "Revoke")},
    "AllTxns": {"compares": (1, "Compare"), "success": (2, "AllOps"), "failure": (3, "AllOps")},
    "AllOps": {"puts": (2, "Put"), "deletes": (3, "Delete"), "txn": (4, "AllTxns")},
    "Revoke": {"lease": (1, _INT)},
}
"""The number and type of each field, from etcd's raft.proto, raft_internal.proto and rpc.proto."""
_REPEATED = ("terms", "indexes", "puts", "deletes", "revokes", "compares")
_ONE_OF = {"Request": range(4, 7), "Op": range(1, 5), "Compare": range(4, 9)}
_NUMERIC_OPERANDS = {
    requests.BY_VERSION: "version",
    requests.BY_CREATE: "create",
    requests.BY_MOD: "mod",
    requests.BY_LEASE: "lease",
}


class Update(NamedTuple):
    """A transaction that puts a key if its mod revision is ``expected``, where 0 means absent, and else writes nothing."""

    key: bytes
    expected: int
    value: bytes
    lease: int


def update_in(raw: bytes) -> Update | None:
    """Return the update in an encoded entry, or None if the entry needs :func:`request_of`.

    Nearly every write of Kubernetes is one, and building a whole transaction takes several times as long as parsing it.
    """
    parsed = _parse("UpdateEntry", raw)
    if parsed is None or parsed.type != messages.ENTRY_NORMAL or not parsed.index:
        return None
    txn = parsed.data.txn
    compare, put = txn.compare, txn.success.put
    key = put.key
    if not key or compare.key != key or compare.target != requests.BY_MOD:
        return None
    return Update(key, compare.mod, put.value, put.lease)


def decode_entry(raw: bytes) -> Entry:
    """Decode a raftpb.Entry. Raises WireError if it is malformed."""
    parsed = _parse("Entry", raw)
    if parsed is not None:
        entry = Entry(parsed.type, parsed.term, parsed.index, parsed.data)
        if entry.type == messages.ENTRY_NORMAL and entry.index:
            return entry
    return messages.decode_entry(raw)


def request_of(entry: Entry) -> Request:
    """Decode the request in a WAL entry. Raises WireError if it is malformed."""
    parsed = _parse("Request", entry.data) if entry.type == messages.ENTRY_NORMAL else None
    if parsed is not None:
        for request in _operations([parsed], requests.MAX_NESTING):
            assert not isinstance(request, Range)
            return request
    return requests.request_of(entry)


def decode(raw: bytes) -> Entry:
    """Decode an entry together with its request, which the simulation then takes as it is. Raises WireError."""
    entry = decode_entry(raw)
    try:
        return requests.Decoded(entry.type, entry.term, entry.index, entry.data, request_of(entry))
    except WireError:
        return entry


def positions(batch: Sequence[bytes]) -> tuple[list[int], list[int]]:
    """Return the terms and the indexes of some encoded entries. Raises WireError."""
    try:
        merged = _classes()["AllEntries"].FromString(b"".join(batch))
    except DecodeError as err:
        raise WireError("an entry is malformed") from err
    return merged.terms[:], merged.indexes[:]


def leased_puts(batch: Sequence[bytes]) -> list[Put]:
    """Return the puts with a lease in every branch of some encoded entries. Raises WireError."""
    merged, others = _merge(batch)
    puts = [put for entry in others for put in requests.puts_of(requests.request_of(entry))]
    puts += [put for operations in _branches(merged) for put in operations.puts[:] if put.lease]
    return [Put(put.key, put.value, put.lease, put.ignore_value, put.ignore_lease) for put in puts if put.lease]


def required_keys(batches: Iterable[Sequence[bytes]]) -> KeyFilter:
    """Return a filter that covers :func:`simulate.required_keys` of some encoded entries. Raises WireError."""
    keys: set[bytes] = set()
    ranges: set[tuple[bytes, bytes]] = set()
    leases: set[int] = set()
    for batch in batches:
        merged, others = _merge(batch)
        rest = simulate.required_keys(others)
        keys.update(rest.keys)
        ranges.update(rest.ranges)
        leases.update(rest.leases, (revoke.lease for revoke in merged.revokes))
        for operations in _branches(merged):
            for put in operations.puts[:]:
                keys.add(put.key)
                if put.lease:
                    leases.add(put.lease)
            for selection in operations.deletes[:] + operations.txn.compares[:]:
                if selection.end:
                    ranges.add((selection.key, selection.end))
                else:
                    keys.add(selection.key)
    return KeyFilter(keys, tuple(sorted(ranges)), leases)


def _merge(batch: Sequence[bytes]) -> tuple[Any, list[Entry]]:
    """Parse the writes among some encoded entries with one call. Also return the entries that this leaves out."""
    writes, others = [], []
    for raw in batch:
        if start := requests.match_write(raw):
            writes.append(raw[start.end() :])
        else:
            others.append(decode_entry(raw))
    try:
        return _classes()["AllRequests"].FromString(b"".join(writes)), others
    except DecodeError:
        return _classes()["AllRequests"](), [*map(decode_entry, batch)]


def _branches(operations: Any) -> Iterator[Any]:
    yield operations
    if operations.HasField("txn"):
        yield from _branches(operations.txn.success)
        yield from _branches(operations.txn.failure)


def _parse(name: str, data: bytes) -> Any:
    """Return a parsed message, or None unless ``data`` is exactly the encoding of its known fields."""
    try:
        parsed = _classes()[name].FromString(data)
    except DecodeError:
        return None
    parsed.DiscardUnknownFields()
    return parsed if parsed.SerializeToString() == data else None


def _operations(parsed: Iterable[Any], depth: int) -> tuple[Op, ...]:
    result: list[Op] = []
    for operation in parsed:
        kind = operation.WhichOneof("kind")
        if kind is None:
            continue
        body = getattr(operation, kind)
        if kind == "put":
            result.append(Put(body.key, body.value, body.lease, body.ignore_value, body.ignore_lease))
        elif kind == "range":
            result.append(Range(body.revision, body.key, body.end))
        elif kind == "delete":
            result.append(DeleteRange(body.key, body.end))
        elif depth == 0:
            raise WireError("transactions are nested too deeply")
        else:
            # Slicing is faster than iterating, which upb ends with an exception.
            success, failure = _operations(body.success[:], depth - 1), _operations(body.failure[:], depth - 1)
            result.append(Txn(tuple(map(_compare, body.compares[:])), success, failure))
    return tuple(result)


def _compare(parsed: Any) -> Compare:
    """Convert a condition. Only the operand that belongs to its target counts."""
    target = parsed.target
    number = getattr(parsed, _NUMERIC_OPERANDS[target]) if target in _NUMERIC_OPERANDS else 0
    value = parsed.value if target == requests.BY_VALUE else b""
    return Compare(parsed.result, target, parsed.key, parsed.end, number, value)


@functools.cache
def _classes() -> dict[str, Any]:
    # proto2 remembers an explicit zero, which etcd writes in some fields.
    file = descriptor_pb2.FileDescriptorProto(name="wal.proto", syntax="proto2")
    for name, fields in _MESSAGES.items():
        message = file.message_type.add(name=name)
        if name in _ONE_OF:
            message.oneof_decl.add(name="kind")
        for field_name, (number, kind) in fields.items():
            label = _Field.LABEL_REPEATED if name == "Txn" or field_name in _REPEATED else _Field.LABEL_OPTIONAL
            field = message.field.add(name=field_name, number=number, label=label)
            if isinstance(kind, str):
                field.type, field.type_name = _Field.TYPE_MESSAGE, f".{kind}"
            else:
                field.type = kind
            if number in _ONE_OF.get(name, ()):
                field.oneof_index = 0
    pool: Any = descriptor_pool.DescriptorPool()
    pool.AddSerializedFile(file.SerializeToString())
    return {name: message_factory.GetMessageClass(pool.FindMessageTypeByName(name)) for name in _MESSAGES}
