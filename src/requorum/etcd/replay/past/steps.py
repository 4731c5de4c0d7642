"""Reduce a WAL to the committed entries that affect keys, without keeping their values."""

import functools
from dataclasses import dataclass, field
from typing import Callable, Dict, Iterator, List, NamedTuple, Optional, Sequence, Tuple, Union

from requorum.etcd import messages, protowire
from requorum.etcd.replay import permissions, requests
from requorum.etcd.replay.past.stored import Reader, Stored
from requorum.etcd.replay.past.versions import Values, digest_of
from requorum.etcd.replay.requests import AlarmChange, Compaction, DeleteRange, Grant, Range, Revoke
from requorum.etcd.spans import ENDLESS
from requorum.etcd.wal import chain, waldir
from requorum.etcd.wal.scan import Record


class Put(NamedTuple):
    """A put. ``ref`` or ``lease`` is None if the key keeps its old one."""

    key: bytes
    ref: Optional[int]
    lease: Optional[int]


class Condition(NamedTuple):
    """A transaction's condition. For a comparison of values, ``number`` is the value's digest."""

    key: bytes
    end: bytes
    target: int
    result: int
    number: int


class Txn(requests.Branches):
    """A transaction. A plain put or delete is one without conditions."""

    __slots__ = ("conditions", "failure", "success")

    def __init__(self, conditions: Tuple[Condition, ...], success: Tuple["Op", ...], failure: Tuple["Op", ...]) -> None:
        self.conditions, self.success, self.failure = conditions, success, failure

    def expected(self, key: bytes) -> Optional[int]:
        """Return the mod revision that the conditions require of ``key``, where 0 means absent, or None."""
        for name, end, target, result, number in self.conditions:
            pins = target == requests.BY_MOD or (not number and target in (requests.BY_CREATE, requests.BY_VERSION))
            if pins and name == key and not end and result == requests.EQUAL:
                return number
        return None


class Hole(NamedTuple):
    """Missing entries, which may have written anything."""

    entries: int


class AuthChange(NamedTuple):
    """A request to change users or roles, or, if ``toggles`` is set, to enable or disable authentication."""

    toggles: bool
    adds_revision: bool


Op = Union[Put, DeleteRange, Range, Txn]
Action = Union[Txn, Grant, Revoke, Compaction, Hole, AlarmChange, AuthChange]


class Step(NamedTuple):
    """A WAL entry, or a hole that ends at index ``entry``.

    ``sender`` is the user and the auth revision. ``permitted`` is the verdict of the db's users and roles.
    """

    entry: int
    action: Action
    sender: Tuple[bytes, int] = (b"", 0)
    permitted: Optional[bool] = None


@dataclass
class Steps:
    """A WAL's steps. The first is a hole for everything before the WAL. See ``waldir.restored_at``.

    ``skipped_to`` has the indexes of the snapshots that came from a leader.
    """

    steps: List[Step] = field(default_factory=list)
    restored_at: Optional[int] = None
    uncommitted: int = 0
    skipped_to: List[int] = field(default_factory=list)


def writes_in(operations: Sequence[Op]) -> Iterator[Union[Put, DeleteRange]]:
    """Yield the puts and deletes in all branches of ``operations``."""
    for operation in operations:
        yield from (write for write in requests.operations_in(operation) if not isinstance(write, Range))


def read(wal: waldir.Log, db: Stored, reader: Reader, *, after: int, committed: int) -> Steps:
    """Read the entries after index ``after``. Those up to ``committed`` count as committed whatever the WAL says."""
    result = Steps(restored_at=None if after else waldir.restored_at(wal))
    start = result.restored_at or after
    found: Dict[int, Optional[Step]] = {}
    commit, decoder = 0, Decoder(db, reader.keys)
    for record in waldir.records_of(wal.wal_dir):
        reader.advance(record.end - record.offset)
        if not (record.sound and record.checked):
            continue
        try:
            if record.type == chain.ENTRY:
                entry = messages.decode_entry(record.data)
                if entry.index > start and wal.term_at(entry.index) == entry.term and entry.index not in wal.superseded:
                    refer = functools.partial(_refer, reader.values, record)
                    found[entry.index] = decoder.step(entry, requests.request_of(entry), refer)
            elif record.type == chain.STATE:
                index = messages.decode_hard_state(record.data).commit
                commit = max(commit, index) if index in found else commit
            elif record.type == chain.SNAPSHOT:
                mark = messages.decode_snapshot_record(record.data)
                if wal.term_at(mark.index) == mark.term:
                    commit = max(commit, mark.index)
                else:  # a snapshot from the leader does not vouch for the entries that this member had
                    result.skipped_to.append(mark.index)
                    found = {index: step for index, step in found.items() if not commit < index <= mark.index}
        except protowire.WireError:
            continue  # an entry becomes a hole
    commit = max(commit, committed, _committed_by_db(wal, db))
    indexes = sorted(index for index in found if index <= commit)
    result.uncommitted = sum(
        1 for step in found.values() if step and step.entry > max(commit, db.index) and isinstance(step.action, Txn)
    )
    last = start
    if result.restored_at is None:
        last = min(indexes[0] - 1, db.index or ENDLESS) if indexes else db.index
    result.steps.append(Step(last, Hole(ENDLESS)))
    for index in indexes:
        for end in (db.index, index - 1):
            if last < end < index:
                result.steps.append(Step(end, Hole(end - last)))
                last = end
        step, last = found[index], index
        if step:
            result.steps.append(step)
    if db.index > last:
        result.steps.append(Step(db.index, Hole(db.index - last)))
    elif not db.index and (db.table.keys or db.freed):
        result.steps.append(Step(ENDLESS, Hole(ENDLESS)))
    return result


def _committed_by_db(wal: waldir.Log, db: Stored) -> int:
    """Return the index up to which the db proves that this WAL is committed. A sole voter commits all that it saves."""
    facts = db.facts
    if facts and [member.id for member in facts.members if not member.learner] == [wal.member_id]:
        return min((entry.index for entry in wal.conf_changes if entry.index > max(db.index, 1)), default=ENDLESS)
    term = wal.term_at(db.index)
    return db.index if term and (not facts or facts.term in (0, term)) else 0


def _refer(values: Values, record: Record, value: bytes) -> int:
    header = 12 + len(protowire.varint(record.crc)) + len(protowire.varint(len(record.data)))
    return values.refer(record.path, record.offset + header + record.data.rfind(value), value)


class Decoder:
    """A converter of consecutive entries to steps. Equal keys are shared through ``keys``."""

    def __init__(self, db: Stored, keys: Dict[bytes, bytes]) -> None:
        self.keys, self.policy = keys, db.policy if db.facts and db.facts.auth_enabled else None
        self.senders: Dict[Tuple[bytes, int], Tuple[bytes, int]] = {}
        self.attached: Dict[int, List[bytes]] = {}

    def step(self, entry: messages.Entry, request: requests.Request, refer: Callable[[bytes], int]) -> Optional[Step]:
        """Return an entry's step, if it has one. ``refer`` returns the reference to a value. Raises WireError."""
        if isinstance(request, Grant) and self.policy:
            self.attached.setdefault(request.lease, [])
        if isinstance(request, (Grant, Compaction, AlarmChange)):
            return Step(entry.index, request)
        if isinstance(request, requests.Other):
            if request != requests.AUTH or permissions.is_query(entry):
                return None
            number = requests.auth_field(entry)
            toggles = number in (requests.AUTH_ENABLE, requests.AUTH_DISABLE)
            return Step(entry.index, AuthChange(toggles, adds_revision=number != requests.AUTH_ENABLE))
        # Only root may write the empty key, which stands for the unknown keys of an older lease.
        permitted = (
            self.policy.permits(entry, request, lambda lease: self.attached.get(lease, [b""])) if self.policy else None
        )
        sender = permissions.sender(entry)
        sender = self.senders.setdefault(sender, sender)
        if isinstance(request, Revoke):
            return Step(entry.index, request, sender, permitted)
        operations = self._operations([request], refer)
        txn = operations[0] if isinstance(operations[0], Txn) else Txn((), operations, ())
        return Step(entry.index, txn, sender, permitted)

    def _operations(self, operations: Sequence[requests.Op], refer: Callable[[bytes], int]) -> Tuple[Op, ...]:
        result: List[Op] = []
        for op in operations:
            if isinstance(op, requests.Put):
                ref = refer(op.value)
                key = self.keys.setdefault(op.key, op.key)
                result.append(Put(key, None if op.ignore_value else ref, None if op.ignore_lease else op.lease))
                self.attached.get(op.lease, []).append(key)
            elif isinstance(op, requests.Txn):
                branches = self._operations(op.success, refer), self._operations(op.failure, refer)
                result.append(Txn(tuple(map(self._condition, op.compares)), *branches))
            elif isinstance(op, DeleteRange) or op.revision:
                result.append(op)
        return tuple(result)

    def _condition(self, compare: requests.Compare) -> Condition:
        number = digest_of(compare.value) if compare.target == requests.BY_VALUE else compare.number
        return Condition(self.keys.get(compare.key, compare.key), compare.end, compare.target, compare.result, number)
