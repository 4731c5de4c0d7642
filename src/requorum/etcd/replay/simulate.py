"""Compute the records that a WAL adds to a db, without running etcd. These are etcd's apply rules.

A request that changes at least one key adds exactly one revision (server/etcdserver/apply.go, mvcc/kvstore_txn.go):

- A put adds one, unless its lease is unknown or it reuses the value or lease of a key that does not exist.
- A delete or a lease revocation adds one if it removes any key.
- A transaction adds one if the branch that its conditions select changes a key.
- Compactions, lease grants and a new leader's no-op add none.

An exact count needs the live keys that the entries touch. :func:`required_keys` selects them, and
:mod:`requorum.etcd.mvcc.verify` reads them. Without them, :func:`possible_writes` gives an upper bound.
"""

from array import array
from bisect import bisect_left
from dataclasses import dataclass, field
from typing import Dict, Iterable, Iterator, List, NamedTuple, Optional, Sequence, Set, Tuple, TypeVar, Union

from requorum.etcd.messages import Entry, KeyValue
from requorum.etcd.mvcc.records import KeyFilter
from requorum.etcd.protowire import WireError
from requorum.etcd.replay import permissions, requests
from requorum.etcd.replay.requests import (
    AlarmChange,
    Compaction,
    Compare,
    DeleteRange,
    Grant,
    Op,
    Put,
    Range,
    Request,
    Revoke,
    Txn,
)

NO_END = b"\0"
AUTH_DOUBT = "the result is an upper bound: etcd's permission checks may have denied some of the writes in the WAL"
READ_DOUBT = (
    "the result is an upper bound: a transaction in the WAL reads at an invalid revision, and whether it still writes "
    "depends on the member and on etcd's release"
)
CONDITION_DOUBT = (
    "the result is an upper bound: a transaction in the WAL expects a revision that the predicted replay did not write"
)
MAX_LEASE_TTL = 9_000_000_000
"""The longest lease TTL that etcd accepts, in seconds (lease/lessor.go)."""
COMPARED_FIELDS = {
    requests.BY_VERSION: "version",
    requests.BY_CREATE: "create_revision",
    requests.BY_MOD: "mod_revision",
    requests.BY_LEASE: "lease",
}
"""The field of a record that each numeric target of a condition reads."""
_MIN_OBJECTIONS = 6
_Operand = TypeVar("_Operand", int, bytes)


class Written(NamedTuple):
    """A record that a request wrote. The record of a deletion has only a key."""

    revision: int
    sub: int
    deleted: bool
    record: KeyValue


@dataclass(frozen=True)
class Outcome:
    """The result of applying a sequence of entries.

    - ``revision``: the store's revision after the last entry.
    - ``writes``: the indexes of the entries that add a revision, in order.
    - ``doubts``: the reasons why the true revision may be lower. The result is exact if there are none.
    """

    revision: int
    writes: Tuple[int, ...]
    doubts: Tuple[str, ...]

    @property
    def exact(self) -> bool:
        """Whether the revision is exact rather than an upper bound."""
        return not self.doubts


def required_keys(entries: Iterable[Entry]) -> KeyFilter:
    """Return a filter for the live keys needed to simulate ``entries``. Malformed entries are skipped."""
    wanted = KeyFilter()
    ranges: List[Tuple[bytes, bytes]] = []
    for entry in entries:
        try:
            request = requests.request_of(entry)
            collect_keys(request, wanted, ranges)
            leases = {put.lease for put in requests.puts_of(request) if put.lease}
            if leases and permissions.sender(entry)[1] > 1:  # users exist, so a lease's other keys may forbid the put
                wanted.leases.update(leases)
        except WireError:
            continue
    return KeyFilter(wanted.keys, tuple(sorted(set(ranges))), wanted.leases)


def collect_keys(request: Union[Request, Op], wanted: KeyFilter, ranges: List[Tuple[bytes, bytes]]) -> None:
    """Add the keys and leases that a request may use to ``wanted``, and its key ranges to ``ranges``."""
    if isinstance(request, Put):
        wanted.keys.add(request.key)
    elif isinstance(request, (DeleteRange, Compare)):
        if request.end:
            ranges.append((request.key, request.end))
        else:
            wanted.keys.add(request.key)
    elif isinstance(request, Revoke):
        wanted.leases.add(request.lease)
    elif isinstance(request, Txn):
        for compare in request.compares:
            if compare.end:
                ranges.append((compare.key, compare.end))
            else:
                wanted.keys.add(compare.key)
        for operation in (*request.success, *request.failure):
            collect_keys(operation, wanted, ranges)


def possible_writes(entries: Iterable[Entry]) -> Tuple[int, ...]:
    """Return the indexes of all entries that could add a revision. This gives an upper bound without reading the db."""
    return tuple(entry.index for entry in entries if requests.may_write(requests.request_or_undecodable(entry)))


def has_only_plain_puts(entries: Iterable[Entry]) -> bool:
    """Return whether every write in ``entries`` is an unconditional put that etcd is expected to accept.

    The result is False if a put uses a lease, ``ignore_value`` or ``ignore_lease``, or if any entry concerns alarms or
    authentication. If the result is True, :func:`possible_writes` is exact.
    """
    for request in map(requests.request_or_undecodable, entries):
        if requests.may_reject_writes(request) or (requests.may_write(request) and not requests.is_plain_put(request)):
            return False
    return True


def first_contradicting(
    entries: Iterable[Entry], start: int, written: Iterable[Tuple[bytes, int]], *, strict: bool = False
) -> int:
    """Return the first entry whose condition puts a predicted replay in doubt, or 0.

    ``written`` has the key and the revision of each put that was predicted after revision ``start``. A condition
    objects if it expects a revision that an earlier entry could have given its key, but that the prediction did not.

    A wrong prediction shifts every later revision, so a condition that holds at a later revision answers the objections
    before it. Of the rest, one is enough if it expects a later revision than the key ever got. An earlier one may be a
    client's own mistake, so it takes several. With ``strict``, every objection counts.
    """
    conditions = _Conditions(start)
    for key, revision in sorted(written):
        conditions.add_put(key, revision)
    for entry in entries:
        conditions.add_entry(entry.index, requests.request_or_undecodable(entry))
    return conditions.first_contradicting(strict=strict)


class _Conditions:
    """The state of :func:`first_contradicting`. It keeps only the conditions that no predicted put has met so far."""

    def __init__(self, start: int) -> None:
        self._start = self._highest = self._confirmed = start
        self._given: Dict[bytes, "array[int]"] = {}
        self._put_keys: Set[bytes] = set()
        self._unmet: List[Tuple[int, bytes, int, bool]] = []  # entry, key, expected revision, whether it can object

    def add_put(self, key: bytes, revision: int) -> None:
        """Add a predicted put. A key's revisions must ascend."""
        if key not in self._given:
            self._given[key] = array("q")
        self._given[key].append(revision)

    def add_entry(self, index: int, request: Request, revision: int = 0) -> None:
        """Add the next entry. With ``revision``, its puts are predicted to get that revision."""
        for compare in request.compares if isinstance(request, Txn) else ():
            expected = requests.expected_revision(compare) or 0
            if expected > self._start and not self._confirm(compare.key, expected):
                can_object = compare.key in self._put_keys and expected <= self._highest
                self._unmet.append((index, compare.key, expected, can_object))
        puts = requests.puts_of(request)
        self._highest += bool(puts) or requests.may_write(request)
        for put in puts:
            self._put_keys.add(put.key)
            if revision:
                self.add_put(put.key, revision)

    def _confirm(self, key: bytes, expected: int) -> bool:
        revisions = self._given.get(key, ())
        position = bisect_left(revisions, expected)
        if position == len(revisions) or revisions[position] != expected:
            return False
        self._confirmed = max(self._confirmed, expected)
        return True

    def first_contradicting(self, *, strict: bool = False) -> int:
        objections = [  # entry, expected revision, whether it is later than the key's last
            (index, expected, expected > self._given.get(key, (0,))[-1])
            for index, key, expected, can_object in self._unmet
            if not self._confirm(key, expected) and can_object
        ]
        if not strict:
            objections = [objection for objection in objections if objection[1] > self._confirmed]
        is_many = len({expected for _, expected, _ in objections}) >= _MIN_OBJECTIONS
        if strict or is_many or any(is_later for _, _, is_later in objections):
            return objections[0][0] if objections else 0
        return 0


@dataclass
class Store:
    """A simulated MVCC store with a revision, leases, and only the live keys that the replay needs.

    If an entry's outcome is uncertain, the reason is added to ``doubts``. From then on, the simulated keys may differ
    from etcd's, so every entry that could write is assumed to add a revision. The revision is then an upper bound.
    """

    revision: int
    compact_revision: int
    keys: Dict[bytes, KeyValue]
    leases: Set[int]
    doubts: List[str] = field(default_factory=list)
    policy: Optional[permissions.Policy] = None
    """The users' permissions, if authentication is enabled."""

    def apply(self, entries: Iterable[Entry]) -> Outcome:
        """Apply entries to this store in order, and return the result."""
        writes = []
        for entry in entries:
            before = self.revision
            try:
                self.apply_entry(entry)
            except WireError as err:
                self.revision += 1
                self.add_doubt(f"WAL entry {entry.index} cannot be decoded ({err})")
            if self.revision > before:
                writes.append(entry.index)
        return Outcome(self.revision, tuple(writes), tuple(self.doubts))

    def predict(self, entries: Iterable[Entry]) -> Outcome:
        """Like :meth:`apply`, but return only an upper bound if a later condition contradicts the result.

        Only in that case is ``entries`` iterated again.
        """
        start, conditions = self.revision, _Conditions(self.revision)

        def observed() -> Iterator[Entry]:
            for entry in map(requests.decoded, entries):
                before, request = self.revision, requests.request_or_undecodable(entry)
                yield entry
                conditions.add_entry(entry.index, request, self.revision if self.revision > before else 0)

        outcome = self.apply(observed())
        if outcome.doubts or not conditions.first_contradicting():
            return outcome
        writes = possible_writes(entries)
        return Outcome(start + len(writes), writes, (CONDITION_DOUBT,))

    def apply_entry(self, entry: Entry) -> List[Written]:
        """Apply an entry, and return its records unless they are in doubt. Raises WireError."""
        request = requests.request_of(entry)
        if self.policy and not self.doubts:
            permitted = self.policy.permits(entry, request, self.keys_of_lease)
            if permitted is None:
                self.add_doubt(AUTH_DOUBT)
            elif not permitted or permissions.is_query(entry):
                return []
        if self.doubts and requests.may_write(request):
            self.revision += 1
            return []
        return self.apply_request(request)

    def keys_of_lease(self, lease: int) -> List[bytes]:
        return [key for key, kv in self.keys.items() if kv.lease == lease]

    def add_doubt(self, reason: str) -> None:
        if reason not in self.doubts:
            self.doubts.append(reason)

    def apply_request(self, request: Request) -> List[Written]:
        """Apply a request that has passed the permission checks, and return its records."""
        if isinstance(request, Revoke):
            return self.revoke(request.lease)
        if isinstance(request, (Put, DeleteRange, Txn)):
            return [] if self.rejects(request) else self.write([request])
        if isinstance(request, Grant) and request.ttl <= MAX_LEASE_TTL:
            self.leases.add(request.lease)
        elif isinstance(request, Compaction) and request.revision <= self.revision:
            self.compact_revision = max(self.compact_revision, request.revision)
        elif isinstance(request, AlarmChange):
            self.add_doubt("a WAL entry raises or disarms an alarm, so etcd may have rejected some writes")
        elif request == requests.AUTH:
            self.add_doubt(AUTH_DOUBT)
        return []

    def rejects(self, request: Union[Put, DeleteRange, Txn]) -> bool:
        if isinstance(request, Txn):
            return self.txn_fails(request) or (self.may_fail(request) and not self.assume_applied())
        return isinstance(request, Put) and self.put_fails(request)

    def put_fails(self, put: Put) -> bool:
        if put.lease and put.lease not in self.leases:
            return True
        return (put.ignore_value or put.ignore_lease) and put.key not in self.keys

    def txn_fails(self, txn: Txn, nested: bool = False) -> bool:
        """Return whether every member rejects a transaction, because an operation in a selected branch is invalid."""
        for request in self.branch(txn):
            if isinstance(request, Put) and self.put_fails(request):
                return True
            if isinstance(request, Range) and nested and self.can_read(request) is False:
                return True
            if isinstance(request, Txn) and self.txn_fails(request, nested=True):
                return True
        return False

    def may_fail(self, txn: Txn) -> bool:
        """Return whether a transaction that :meth:`txn_fails` accepts has a write that a read may still prevent.

        Up to etcd 3.6, only the member that answers the client checks the top-level reads. The other members, and every
        replay, remove them first (removeNeedlessRangeReqs in etcdserver/util.go). From 3.7 on, every member checks them.
        """
        if all(self.can_read(read) for read in requests.operations_in(txn) if isinstance(read, Range)):
            return False
        operations = list(self.selected([txn]))
        reads = [operation for operation in operations if isinstance(operation, Range)]
        return len(reads) < len(operations) and not all(self.can_read(read) for read in reads)

    def assume_applied(self) -> bool:
        """Handle a transaction that :meth:`may_fail`, and return whether to apply its writes."""
        self.add_doubt(READ_DOUBT)
        self.revision += 1
        return False

    def can_read(self, read: Range) -> Optional[bool]:
        """Return whether a read's revision is valid, or None if that is unknown."""
        return is_readable(read.revision, self.compact_revision, self.revision)

    def branch(self, txn: Txn) -> Tuple[Op, ...]:
        return txn.success if all(self.evaluate(compare) for compare in txn.compares) else txn.failure

    def write(self, operations: Sequence[Op]) -> List[Written]:
        """Apply operations as one revision, and return their records."""
        main = self.revision + 1
        written: List[Written] = []
        for operation in self.plan(operations):
            if isinstance(operation, Put):
                written.append(Written(main, len(written), False, self.put(operation)))
                continue
            for key in self.keys_in_range(operation.key, operation.end):
                written.append(Written(main, len(written), True, self.delete(key)))
        if written:
            self.revision = main
        return written

    def put(self, put: Put) -> KeyValue:
        """Store a put as part of the next revision, and return its record."""
        main, old = self.revision + 1, self.keys.get(put.key)
        record = self.keys[put.key] = KeyValue(
            key=put.key,
            create_revision=old.create_revision if old else main,
            mod_revision=main,
            version=old.version + 1 if old else 1,
            value=old.value if put.ignore_value and old else put.value,
            lease=old.lease if put.ignore_lease and old else put.lease,
        )
        return record

    def delete(self, key: bytes) -> KeyValue:
        """Remove a key, and return the record of its deletion."""
        self.keys.pop(key, None)
        return KeyValue(key, 0, 0, 0, b"", 0)

    def selected(self, operations: Sequence[Op]) -> Iterator[Union[Put, DeleteRange, Range]]:
        """Yield the operations of the branches that the conditions select."""
        for operation in operations:
            if isinstance(operation, Txn):
                yield from self.selected(self.branch(operation))
            else:
                yield operation

    def plan(self, operations: Sequence[Op]) -> List[Union[Put, DeleteRange]]:
        """Return the writes that will run. Every condition, even a nested one, sees the state before any of them."""
        return [operation for operation in self.selected(operations) if not isinstance(operation, Range)]

    def revoke(self, lease: int) -> List[Written]:
        return self.end_lease(lease, self.keys_of_lease(lease)) if lease in self.leases else []

    def end_lease(self, lease: int, keys: Iterable[bytes]) -> List[Written]:
        """Remove a lease, and delete its keys in order, so that every member writes the same records."""
        self.leases.discard(lease)
        return self.write([DeleteRange(key, b"") for key in sorted(keys)])

    def keys_in_range(self, key: bytes, end: bytes) -> List[bytes]:
        if not end:
            return [key] if key in self.keys else []
        return sorted(name for name in self.keys if key <= name and (end == NO_END or name < end))

    def evaluate(self, compare: Compare) -> bool:
        """Evaluate a transaction condition as etcd does (apply.go, applyCompare).

        Every key in a range must satisfy the condition. A comparison of values fails if no key exists.
        """
        pairs = [self.keys[key] for key in self.keys_in_range(compare.key, compare.end)]
        if not pairs:
            if compare.target == requests.BY_VALUE:
                return False
            return _compare(compare, None)
        return all(_compare(compare, kv) for kv in pairs)


def is_readable(revision: int, compacted: int, newest: int) -> Optional[bool]:
    """Return whether a transaction may read at ``revision``, where 0 means the newest. Return None if that is unknown.

    etcd's compact revision starts at -1, which a ``compacted`` of 0 does not tell from a compaction at revision 0.
    """
    if revision == -1 and not compacted:
        return None
    return not revision or compacted <= revision <= newest


def _compare(compare: Compare, kv: Optional[KeyValue]) -> bool:
    """Evaluate a condition on one key. As in etcd, an unknown target counts as 0."""
    if compare.target == requests.BY_VALUE:
        return holds(compare.result, kv.value if kv else b"", compare.value)
    field_name = COMPARED_FIELDS.get(compare.target)
    return holds(compare.result, getattr(kv, field_name) if kv and field_name else 0, compare.number)


def holds(result: int, actual: _Operand, expected: _Operand) -> bool:
    """Apply a condition's operator. As in etcd, an unknown operator holds."""
    if result == requests.EQUAL:
        return actual == expected
    if result == requests.NOT_EQUAL:
        return actual != expected
    if result == requests.GREATER:
        return actual > expected
    return result != requests.LESS or actual < expected
