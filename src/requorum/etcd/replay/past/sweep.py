"""Replay steps on a store that is only partly known. A truth value of None means unknown.

With a known starting state, one pass decides everything. The rules match :mod:`requorum.etcd.replay.simulate`.
"""

from typing import Dict, Iterable, List, Optional, Sequence, Set, Tuple

from requorum.etcd.replay import requests
from requorum.etcd.replay.past.evidence import Bounds, Contradiction, StepEvidence
from requorum.etcd.replay.past.steps import Condition, Hole, Op, Put, Txn, writes_in
from requorum.etcd.replay.past.stored import Stored
from requorum.etcd.replay.past.versions import WAL, Change, Values
from requorum.etcd.replay.requests import Compaction, DeleteRange, Grant, Range, Revoke
from requorum.etcd.replay.simulate import COMPARED_FIELDS, MAX_LEASE_TTL, holds, is_readable
from requorum.etcd.spans import covers

_ABSENT = Change(b"", 0, 0, True, WAL, 0, 0, 0)
_Effect = Tuple[bytes, Optional[Put], bool]
"""(key, the put or None for a deletion, whether it certainly happened). An empty key stands for unknown keys."""


def _all(truths: Iterable[Optional[bool]]) -> Optional[bool]:
    found = set(truths)
    return False if False in found else None if None in found else True


class Sweep:
    """One pass over the steps, which narrows ``bounds``.

    - ``changes``: the proven changes.
    - ``whole``: the revisions of which ``changes`` has every change.
    - ``keys``: each key's current version, or None if unknown. If ``closed``, no other key exists.
    """

    def __init__(self, evidence: StepEvidence, bounds: Bounds, values: Values) -> None:
        self.evidence, self.bounds, self.values = evidence, bounds, values
        self.changes: List[Change] = []
        self.whole: Set[int] = set()
        self.keys: Dict[bytes, Optional[Change]] = {}
        self.leases: Dict[int, Optional[bool]] = {}
        self.closed = self.leases_closed = False
        self.compacted: Optional[int] = None
        self.blind = set(evidence.blind)
        self.at = 0

    def run(self) -> "Sweep":
        """Replay every step. Raises Contradiction."""
        bounds = self.bounds
        for at, (_, action, _, _) in enumerate(self.evidence.steps):
            self.at, gates = at, bounds.gates[at]
            allowed = False if gates is None else bounds.open_gates.issuperset(gates) or None
            if isinstance(action, Hole):
                self.leases, self.leases_closed, self.compacted = {}, False, None
                if bounds.most[at]:
                    self.keys, self.closed = {}, False
            elif isinstance(action, Txn) and allowed is not False:
                self._transact(action, allowed)
            elif isinstance(action, Revoke) and allowed is not False:
                self._revoke(action.lease, allowed)
            elif isinstance(action, Grant) and allowed is not False and action.ttl <= MAX_LEASE_TTL:
                self.leases[action.lease] = self._lease(action.lease) or allowed
            elif (
                isinstance(action, Compaction) and self.compacted is not None and action.revision <= bounds.high[at - 1]
            ):
                self.compacted = max(self.compacted, action.revision) if action.revision <= bounds.low[at - 1] else None
            if at:
                self._count()
            if at in self.evidence.states:
                self._load(self.evidence.states[at])
        return self

    def _count(self) -> None:
        bounds, at = self.bounds, self.at
        bounds.limit(at, bounds.low[at - 1] + bounds.least[at], bounds.high[at - 1] + bounds.most[at])

    def _load(self, state: Stored) -> None:
        """Check the replayed keys against a db, and continue from the db."""
        for key in {*self.keys, *state.latest} if state.intact else state.latest:
            ours, theirs = self._get(key), state.latest.get(key, _ABSENT)
            theirs = _ABSENT if theirs.deleted else theirs
            if ours and ours.revision != theirs.revision:
                raise Contradiction(self.at)
            self.keys[key] = theirs
        self.closed |= state.intact
        if state.leases is not None:
            self.leases, self.leases_closed = dict.fromkeys(state.leases, True), True
        self.compacted = state.compact_revision if state.intact else None

    def _get(self, key: bytes) -> Optional[Change]:
        return self.keys.get(key, _ABSENT if self.closed else None)

    def _lease(self, lease: int) -> Optional[bool]:
        return self.leases.get(lease, False if self.leases_closed else None)

    def _holds(self, condition: Condition) -> Optional[bool]:
        found = [self._get(key) for key in self.evidence.keys_in(condition.key, condition.end)]
        if condition.end and not self.closed:
            found.append(None)
        return _all(_compare(condition, kv) for kv in [kv for kv in found if kv is not _ABSENT] or [_ABSENT])

    def _flatten(self, operations: Sequence[Op], sure: bool) -> List[Tuple[Op, bool]]:
        """Return the operations that may run, and whether each is certain to."""
        plan: List[Tuple[Op, bool]] = []
        for op in operations:
            if not isinstance(op, Txn):
                plan.append((op, sure))
                continue
            selected = _all(map(self._holds, op.conditions))
            branch = op.success + op.failure if selected is None else op.success if selected else op.failure
            plan += self._flatten(branch, sure and selected is not None)
        return plan

    def _can_read(self, read: Range, top_level: bool) -> Optional[bool]:
        """Return whether a read lets its transaction run. See ``simulate.Store.may_fail`` for one at the top level."""
        compacted = self.compacted or 0
        if is_readable(read.revision, compacted, self.bounds.high[self.at - 1]) is False:
            return None if top_level else False
        return (
            self.compacted is not None and is_readable(read.revision, compacted, self.bounds.low[self.at - 1])
        ) or None

    def _is_valid(self, op: Op, txn: Txn) -> Optional[bool]:
        if isinstance(op, Range):
            return self._can_read(op, any(op is top for top in (*txn.success, *txn.failure)))
        if not isinstance(op, Put):
            return True
        has_lease = self._lease(op.lease) if op.lease else True
        if op.ref is not None and op.lease is not None:
            return has_lease
        old = self._get(op.key)
        return _all((has_lease, None if old is None else not old.deleted))

    def _transact(self, txn: Txn, allowed: Optional[bool]) -> None:
        wrote = self.bounds.least[self.at]
        operations: Sequence[Op] = [txn]
        if wrote and not any(writes_in(txn.failure)):
            if _all(map(self._holds, txn.conditions)) is False:
                raise Contradiction(self.at)
            operations = txn.success
            self._learn(txn)
        elif wrote and not any(writes_in(txn.success)) and not _all(map(self._holds, txn.conditions)):
            operations = txn.failure
        plan = self._flatten(operations, True)
        valid = _all(self._is_valid(op, txn) if sure else self._is_valid(op, txn) or None for op, sure in plan)
        if not wrote and allowed and all(not isinstance(op, Txn) and self._is_valid(op, txn) for op in txn.success):
            self.bounds.accepted[self.at] = True
        runs = bool(wrote or (allowed and valid))
        effects: List[_Effect] = []
        exists: Dict[bytes, Optional[bool]] = {}
        for op, selected in plan if valid is not False else ():
            sure = selected and runs
            if isinstance(op, Put):
                effects.append((op.key, op, sure))
                exists[op.key] = sure or None
            elif isinstance(op, DeleteRange):
                if op.end and not self.closed:
                    effects.append((b"", None, False))
                for key in self.evidence.keys_in(op.key, op.end):
                    old = self._get(key)
                    existed = exists.get(key, None if old is None else not old.deleted)
                    if existed is not False:
                        effects.append((key, None, sure and bool(existed)))
                        exists[key] = False if sure else None
        self._apply(effects)
        self.keys.update((key, _ABSENT) for key, remains in exists.items() if remains is False)

    def _learn(self, txn: Txn) -> None:
        """Take the mod revisions of unknown keys from conditions that are known to have held."""
        for condition in txn.conditions:
            key = condition.key
            revision = txn.expected(key) if self._get(key) is None else None
            if revision == 0:
                self.keys[key] = _ABSENT
            elif revision is not None and any(not isinstance(op, (Txn, Range)) and op.key == key for op in txn.success):
                self.keys[key] = self.evidence.record(key, revision) or Change(key, revision, None, False, WAL)

    def _revoke(self, lease: int, allowed: Optional[bool]) -> None:
        effects: List[_Effect] = []
        if self._lease(lease) is not False:
            if self.at in self.blind and not self.closed:
                effects.append((b"", None, False))
            for key in sorted(self.evidence.attached[lease]):
                old = self._get(key)
                if old is None or old.lease == lease:
                    effects.append((key, None, bool(old and allowed)))
            self.leases[lease] = False if allowed else None
        self._apply(effects)

    def _apply(self, effects: List[_Effect]) -> None:
        bounds, at = self.bounds, self.at
        if not effects or any(sure for _, _, sure in effects):
            bounds.decide(at, bool(effects))
        if not bounds.most[at]:
            return
        self._count()
        revision = bounds.low[at] if bounds.is_settled(at) else 0
        in_db = revision and covers(self.evidence.db.known, revision, revision)
        whole = bool(revision)
        for sub, (key, put, sure) in enumerate(effects):
            record = self.evidence.record(key, revision) if revision else None
            change = None
            if key and revision and (sure or len(effects) == 1):
                change = self._change(key, put, revision, sub if whole else None)
            if change:
                if (in_db and not record) or (put and record and not record.deleted and _differ(change, record)):
                    raise Contradiction(at)
                if record and record.deleted == change.deleted:
                    change = record if change.previous is None else record._replace(previous=change.previous)
                self.changes.append(change)
                if change.lease:
                    self.leases[change.lease] = True
            else:
                whole, change = False, record
            if change:
                self.keys[key] = _ABSENT if change.deleted else None if change.lease is None else change
            elif key and not in_db:
                self.keys[key] = None
        if whole:
            self.whole.add(revision)

    def _change(self, key: bytes, put: Optional[Put], revision: int, sub: Optional[int]) -> Optional[Change]:
        """Return the record of a put or deletion, or None if its value is unknown."""
        old = self._get(key)
        previous = old.revision if old else None
        if put is None:
            return Change(key, revision, sub, True, WAL, previous=previous)
        ref = put.ref or (old.ref if old else 0)
        lease = old.lease if old and put.lease is None else put.lease
        created = revision if old is _ABSENT else old.create_revision if old else None
        version = old.version + 1 if old and old.version is not None else None
        return (
            Change(key, revision, sub, False, WAL, created, version, lease, previous, ref, self.values) if ref else None
        )


def _differ(change: Change, record: Change) -> bool:
    return change.digest != record.digest or change.version not in (None, record.version)


def _compare(condition: Condition, kv: Optional[Change]) -> Optional[bool]:
    if kv is None:
        return None
    if condition.target == requests.BY_VALUE:
        if kv.deleted:
            return False
        if not kv.ref or condition.result in (requests.GREATER, requests.LESS):
            return None  # a digest shows only whether two values are equal
        return holds(condition.result, kv.digest, condition.number)
    actual = getattr(kv, COMPARED_FIELDS[condition.target]) if condition.target in COMPARED_FIELDS else 0
    return None if actual is None else holds(condition.result, actual, condition.number)
