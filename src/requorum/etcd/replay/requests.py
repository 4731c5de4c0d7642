"""Decode the parts of etcd's InternalRaftRequest (raft_internal.proto) that affect keys.

etcd 3.4 and 3.5 also write raw v2 requests to the WAL, for example when a member publishes its URLs. Those requests are
recognized by protobuf field 2, which holds a string instead of a message.

A request says what a client asked for. Which branch of a transaction ran is for ``simulate`` to decide, so the
functions here that list operations include every branch.
"""

import re
from dataclasses import dataclass
from typing import Any, Iterator, List, Optional, Tuple, Union

from requorum.etcd import messages, protowire
from requorum.etcd.messages import Entry, as_bytes, as_int
from requorum.etcd.protowire import WireError, signed

EQUAL, GREATER, LESS, NOT_EQUAL = 0, 1, 2, 3
BY_VERSION, BY_CREATE, BY_MOD, BY_VALUE, BY_LEASE = 0, 1, 2, 3, 4
_V2_METHODS = (b"GET", b"PUT", b"POST", b"DELETE", b"QGET", b"SYNC", b"HEAD")
AUTH_ENABLE, AUTH_DISABLE = 1000, 1011
AUTH_QUERIES = frozenset((1012, 1013, 1102, 1106, 1107, 1202))
"""The field numbers of login requests and of read-only user and role requests."""
LOGIN_CHANGES = frozenset((AUTH_ENABLE, AUTH_DISABLE, 1100, 1101, 1103, 1104, 1105, 1201))
"""The field numbers of the requests that can change who can log in."""
_VARINT = rb"[\x80-\xff]*[\x00-\x7f]"
match_write = re.compile(rb"(?:\x08\x00)?\x10%b\x18%b\x22%b(?=[\x22\x2a\x32\x4a])" % ((_VARINT,) * 3)).match
"""Match an encoded entry up to its request, if that begins as a put, a delete, a transaction or a lease revocation."""


@dataclass(frozen=True)
class Put:
    """A request to write one key."""

    key: bytes
    value: bytes
    lease: int
    ignore_value: bool
    ignore_lease: bool


@dataclass(frozen=True)
class DeleteRange:
    """A request to delete a key range, or a single key if ``end`` is empty."""

    key: bytes
    end: bytes

    def covers(self, key: bytes) -> bool:
        """Return whether ``key`` is in the range. A range that ends at ``\\0`` has no upper bound."""
        if not self.end:
            return key == self.key
        return self.key <= key and (self.end == b"\0" or key < self.end)


@dataclass(frozen=True)
class Range:
    """A read inside a transaction. Reading a compacted or future revision can fail the whole transaction."""

    revision: int
    key: bytes = b""
    end: bytes = b""


@dataclass(frozen=True)
class Compare:
    """A condition of a transaction."""

    result: int
    target: int
    key: bytes
    end: bytes
    number: int
    value: bytes


class Branches:
    """The two branches of a transaction, in any representation."""

    __slots__ = ()
    success: Tuple[Any, ...]
    failure: Tuple[Any, ...]


@dataclass(frozen=True)
class Txn(Branches):
    """A transaction, with its conditions and its success and failure branches."""

    compares: Tuple[Compare, ...]
    success: Tuple["Op", ...]
    failure: Tuple["Op", ...]


@dataclass(frozen=True)
class Grant:
    """A request to grant a lease. ``ttl`` is in seconds."""

    lease: int
    ttl: int = 0


@dataclass(frozen=True)
class Revoke:
    """A request to revoke a lease and delete its keys."""

    lease: int


@dataclass(frozen=True)
class Compaction:
    """A request to discard old revisions. It does not create a revision."""

    revision: int


@dataclass(frozen=True)
class AlarmChange:
    """A request to raise or disarm an alarm. etcd rejects writes while a NOSPACE alarm is active."""

    raised: bool
    member_id: int = 0
    kind: str = ""


@dataclass(frozen=True)
class Other:
    """A request that changes no key in the db.

    ``membership`` is set if the request may change cluster metadata, and so must not be replayed in another cluster.
    """

    kind: str
    membership: bool


Op = Union[Put, DeleteRange, Range, Txn]
Request = Union[Put, DeleteRange, Txn, Grant, Revoke, Compaction, AlarmChange, Other]

UNDECODABLE = Other("undecodable", True)
AUTH = Other("auth", False)

_OTHERS = {
    3: ("range", False),
    11: ("lease checkpoint", False),
    1300: ("cluster version", True),
    1301: ("member attributes", True),
    1302: ("downgrade", True),
}
MAX_NESTING = 32


@dataclass(frozen=True)
class Decoded(Entry):
    """An entry whose request has been decoded already."""

    request: Request


def request_of(entry: Entry) -> Request:
    """Decode the request in a WAL entry. Raises WireError if it is malformed."""
    if isinstance(entry, Decoded):
        return entry.request
    if entry.type != messages.ENTRY_NORMAL:
        return Other("configuration change", True)
    if not entry.data:
        return Other("new leader", False)
    fields: List[Tuple[int, bytes]] = []
    for number, _, value in protowire.fields(entry.data):
        if number == 2 and not isinstance(value, int) and value in _V2_METHODS:
            return Other("v2 request", True)
        if number in (1, 100) or isinstance(value, int):
            continue
        fields.append((number, value))
    for number, body in fields:
        parsed = _decode_request(number, body)
        if parsed is not None:
            return parsed
    return Other("nothing", False)


def decoded(entry: Entry) -> Entry:
    """Return an entry whose request, unless it is malformed, is not decoded again."""
    request = request_or_undecodable(entry)
    if isinstance(entry, Decoded) or request is UNDECODABLE:
        return entry
    return Decoded(entry.type, entry.term, entry.index, entry.data, request)


def request_or_undecodable(entry: Entry) -> Request:
    """Return an entry's request, or UNDECODABLE if it is malformed."""
    try:
        return request_of(entry)
    except WireError:
        return UNDECODABLE


def auth_field(entry: Entry) -> int:
    """Return the field number of an entry's auth, user or role request, or 0. Raises WireError if it is malformed."""
    fields = protowire.fields(entry.data if entry.type == messages.ENTRY_NORMAL else b"")
    return next((number for number, _, _ in fields if number >= AUTH_ENABLE and number not in _OTHERS), 0)


def operations_in(request: object) -> Iterator[Any]:
    """Yield the operations in every branch of a transaction and of its nested ones, or else the request itself."""
    if isinstance(request, Branches):
        for operation in request.success + request.failure:
            yield from operations_in(operation)
    else:
        yield request


def puts_of(request: Union[Request, Op]) -> List[Put]:
    """Return the puts that a request may perform."""
    return [operation for operation in operations_in(request) if isinstance(operation, Put)]


def deletes_of(request: Union[Request, Op]) -> List[Union[DeleteRange, Revoke]]:
    """Return the deletes and lease revocations that a request may perform."""
    return [operation for operation in operations_in(request) if isinstance(operation, (DeleteRange, Revoke))]


def writes_of(request: Union[Request, Op]) -> List[Union[Put, DeleteRange]]:
    """Return the puts and deletes that a request may perform."""
    return [operation for operation in operations_in(request) if isinstance(operation, (Put, DeleteRange))]


def guard_of(request: Request) -> Optional[Compare]:
    """Return the condition of a transaction that either writes the one key that it compares, or writes nothing."""
    if not isinstance(request, Txn) or len(request.compares) != 1 or len(request.success) != 1:
        return None
    guard, write = request.compares[0], request.success[0]
    if not (isinstance(write, Put) or (isinstance(write, DeleteRange) and not write.end)):
        return None
    otherwise_reads = all(isinstance(operation, Range) for operation in request.failure)
    return guard if write.key == guard.key and not guard.end and otherwise_reads else None


def expected_revision(compare: Optional[Compare]) -> Optional[int]:
    """Return the ``mod_revision`` that a condition requires of one key, or None for any other condition."""
    if compare and (compare.target, compare.result, compare.end) == (BY_MOD, EQUAL, b""):
        return compare.number
    return None


def may_write(request: Request) -> bool:
    """Return whether a request can add a revision."""
    return request is UNDECODABLE or isinstance(request, Revoke) or bool(writes_of(request))


def is_plain_put(request: Request) -> bool:
    """Return whether a request is a put that only an alarm or a permission can stop."""
    return isinstance(request, Put) and not (request.lease or request.ignore_value or request.ignore_lease)


def may_reject_writes(request: Request) -> bool:
    """Return whether a request concerns alarms or authentication, either of which can make etcd reject other writes."""
    return isinstance(request, AlarmChange) or request == AUTH


def _decode_request(number: int, body: bytes) -> Optional[Request]:
    if number == 4:
        return _decode_put(body)
    if number == 5:
        return _decode_delete(body)
    if number == 6:
        return _decode_txn(body, MAX_NESTING)
    if number == 7:
        return Compaction(_int_field(body, 1))
    if number == 8:
        return Grant(_int_field(body, 2), _int_field(body, 1))
    if number == 9:
        return Revoke(_int_field(body, 1))
    if number == 10:
        action = _int_field(body, 1)
        kind = {1: "NOSPACE", 2: "CORRUPT"}.get(_int_field(body, 3), "")
        return AlarmChange(action == 1, _int_field(body, 2) % (1 << 64), kind) if action else Other("alarm list", False)
    if number in _OTHERS:
        return Other(*_OTHERS[number])
    if number >= 1000:
        return AUTH
    return None


def _int_field(body: bytes, field_number: int) -> int:
    result = 0
    for number, _, value in protowire.fields(body):
        if number == field_number:
            result = signed(as_int(value))
    return result


def _decode_range(body: bytes) -> Range:
    keys = _decode_delete(body)  # both messages begin with the key and the end
    return Range(_int_field(body, 4), keys.key, keys.end)


def _decode_put(body: bytes) -> Put:
    key = value = b""
    lease, flags = 0, {5: False, 6: False}
    for number, _, content in protowire.fields(body):
        if number == 1:
            key = as_bytes(content)
        elif number == 2:
            value = as_bytes(content)
        elif number == 3:
            lease = signed(as_int(content))
        elif number in flags:
            flags[number] = bool(as_int(content))
    return Put(key, value, lease, flags[5], flags[6])


def _decode_delete(body: bytes) -> DeleteRange:
    key = end = b""
    for number, _, value in protowire.fields(body):
        if number == 1:
            key = as_bytes(value)
        elif number == 2:
            end = as_bytes(value)
    return DeleteRange(key, end)


def _decode_txn(body: bytes, depth: int) -> Txn:
    if depth == 0:
        raise WireError("transactions are nested too deeply")
    compares: List[Compare] = []
    branches: Tuple[List[Op], List[Op]] = ([], [])
    for number, _, value in protowire.fields(body):
        if number == 1:
            compares.append(_decode_compare(as_bytes(value)))
        elif number in (2, 3):
            operation = _decode_op(as_bytes(value), depth)
            if operation is not None:
                branches[number - 2].append(operation)
    return Txn(tuple(compares), tuple(branches[0]), tuple(branches[1]))


def _decode_op(body: bytes, depth: int) -> Optional[Op]:
    for number, _, value in protowire.fields(body):
        if number == 1:
            return _decode_range(as_bytes(value))
        if number == 2:
            return _decode_put(as_bytes(value))
        if number == 3:
            return _decode_delete(as_bytes(value))
        if number == 4:
            return _decode_txn(as_bytes(value), depth - 1)
    return None


def _decode_compare(body: bytes) -> Compare:
    """Decode a condition. etcd ignores an operand that does not belong to the target, and compares with zero."""
    result = target = operand_field = 0
    key = end = b""
    operand: Union[int, bytes] = 0
    for number, _, content in protowire.fields(body):
        if number == 1:
            result = as_int(content)
        elif number == 2:
            target = as_int(content)
        elif number == 3:
            key = as_bytes(content)
        elif 4 <= number <= 8:
            operand_field, operand = number, as_bytes(content) if number == 7 else signed(as_int(content))
        elif number == 64:
            end = as_bytes(content)
    if operand_field != target + 4:
        operand = 0
    if isinstance(operand, bytes):
        return Compare(result, target, key, end, 0, operand)
    return Compare(result, target, key, end, operand, b"")
