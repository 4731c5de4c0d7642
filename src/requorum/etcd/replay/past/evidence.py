"""The evidence about a WAL's steps, and what has been deduced about the revision after each."""

from bisect import bisect_left
from collections import defaultdict
from typing import Dict, Hashable, List, Mapping, Optional, Sequence, Set

from requorum.etcd.replay.past import gates
from requorum.etcd.replay.past.steps import Hole, Put, Step, Txn, writes_in
from requorum.etcd.replay.past.stored import Stored
from requorum.etcd.replay.past.versions import Change, digest_in
from requorum.etcd.replay.requests import Compaction, Grant, Revoke
from requorum.etcd.replay.writes import PutIndex
from requorum.etcd.spans import ENDLESS, Span

_MIN_GENERATED_LEASE = 1 << 32
"""etcd's own lease IDs contain a timestamp. A smaller ID is a client's, whose grant may have failed as a duplicate."""


class Contradiction(Exception):
    """No history fits all of the evidence."""


class StepEvidence:
    """The evidence, indexed. A position is an offset in ``steps``.

    - ``states``: the dbs, by the position of the last step that they applied.
    - ``records``: the surviving records by key, oldest first.
    - ``touches``: the steps that may change each key.
    - ``attached``: the keys that each lease is known to have had at any time.
    - ``blind``: the revocations of leases that may also have unknown keys.
    """

    def __init__(
        self, steps: Sequence[Step], states: Mapping[int, Stored], db: Stored, records: Mapping[bytes, List[Change]]
    ) -> None:
        self.steps, self.states, self.db, self.records = steps, states, db, records
        self.gates = gates.find(steps, states, db)
        self.holes: List[int] = []
        self.blind: List[int] = []
        self.touches: Dict[bytes, List[int]] = defaultdict(list)
        self.attached: Dict[int, Set[bytes]] = defaultdict(set)
        self._authors = PutIndex()
        written = (op.key for step in steps if isinstance(step.action, Txn) for op in writes_in([step.action]))
        self._keys = sorted({*records, *written})
        digests = set()
        for versions in records.values():
            for record in versions:
                digests.add(record.digest)
                if record.lease:
                    self.attached[record.lease].add(record.key)
        granted: Set[int] = set()
        for position, (_, action, _, _) in enumerate(steps):
            keys: Set[bytes] = set()
            if isinstance(action, Hole):
                self.holes.append(position)
                granted.clear()
            elif isinstance(action, Grant) and action.lease >= _MIN_GENERATED_LEASE:
                granted.add(action.lease)
            elif isinstance(action, Revoke):
                keys = self.attached[action.lease]
                if action.lease not in granted:
                    self.blind.append(position)
            elif isinstance(action, Txn):
                keys = self._index(position, action, digests)
            for key in keys:
                self.touches[key].append(position)

    def _index(self, position: int, txn: Txn, digests: Set[int]) -> Set[bytes]:
        keys = set()
        for op in writes_in([txn]):
            if not isinstance(op, Put):
                keys.update(self.keys_in(op.key, op.end))
                continue
            keys.add(op.key)
            if op.lease:
                self.attached[op.lease].add(op.key)
            digest = None if op.ref is None else digest_in(op.ref)
            if digest is None or digest in digests:
                self._authors.add(hash((op.key, digest)), position)
        return keys

    def authors(self, key: bytes, digest: Optional[int]) -> List[int]:
        """Return the steps that put a surviving record's key and digest. Digest None is for ``ignore_value``."""
        return self._authors.get(hash((key, digest)), [])

    def keys_in(self, key: bytes, end: bytes) -> List[bytes]:
        """Return the keys in a range that any record or step names."""
        if not end:
            return [key]
        return self._keys[bisect_left(self._keys, key) : None if end == b"\0" else bisect_left(self._keys, end)]

    def record(self, key: bytes, revision: int) -> Optional[Change]:
        """Return the last surviving record of a key in a revision, or None."""
        versions = self.records.get(key, [])
        position = bisect_left(versions, (key, revision + 1))
        return versions[position - 1] if position and versions[position - 1].revision == revision else None


class Bounds:
    """What is proven about each step. Every method raises Contradiction if a bound becomes empty.

    - ``least``, ``most``: the number of revisions that the step added.
    - ``low``, ``high``: the store's revision after the step.
    - ``accepted``: whether nothing but its conditions could have stopped a transaction's success branch.
    - ``progress``: a counter that grows with each deduction.
    """

    def __init__(self, evidence: StepEvidence) -> None:
        size, self.gates = len(evidence.steps), evidence.gates
        self.least, self.low, self.high = [0] * size, [1] * size, [ENDLESS] * size
        self.most = [
            action.entries if isinstance(action, Hole) else int(isinstance(action, (Txn, Revoke)) and gate is not None)
            for (_, action, _, _), gate in zip(evidence.steps, evidence.gates)
        ]
        self.accepted = bytearray(size)
        self.open_gates: Set[Hashable] = set()
        self.progress = 0
        for position, state in evidence.states.items():
            self.limit(position, state.revision, state.revision if state.facts or state.intact else ENDLESS)
            for earlier in range(position, 0, -1):
                action = evidence.steps[earlier].action
                if isinstance(action, Compaction) and action.revision == state.compact_revision:
                    self.limit(earlier, action.revision, ENDLESS)
                if isinstance(action, (Hole, Compaction)):
                    break

    def limit(self, position: int, low: int, high: int) -> None:
        """Narrow the revision after a step."""
        if low > self.low[position]:
            self.low[position] = low
            self.progress += 1
        if high < self.high[position]:
            self.high[position] = high
            self.progress += 1
        if self.low[position] > self.high[position]:
            raise Contradiction(position)

    def decide(self, position: int, wrote: bool) -> None:
        """Record whether a step added a revision."""
        if not self.most[position] if wrote else self.least[position]:
            raise Contradiction(position)
        if wrote and not self.least[position]:
            self.least[position] = 1
            self.open_gates.update(self.gates[position] or ())
            self.progress += 1
        elif not wrote and self.most[position]:
            self.most[position] = 0
            self.progress += 1

    def pin(self, position: int, low: int, high: int) -> None:
        """Record that a step wrote one of the revisions from ``low`` to ``high``."""
        self.decide(position, True)
        self.limit(position, low, high)
        self.limit(position - 1, low - 1, high - 1)

    def window(self, position: int) -> Span:
        """Return the revisions that a step can have written."""
        return max(self.low[position], self.low[position - 1] + 1), self.high[position]

    def is_settled(self, position: int) -> bool:
        """Return whether a step is known to have written nothing, or to have written one specific revision."""
        return not self.most[position] or (self.least[position] > 0 and self.low[position] == self.high[position])

    def propagate(self) -> None:
        """Count revisions forward and backward from every bound."""
        low, high, least, most = self.low, self.high, self.least, self.most
        for at in range(1, len(low)):
            self.limit(at, low[at - 1] + least[at], high[at - 1] + most[at])
        for at in range(len(low) - 1, 0, -1):
            self.limit(at - 1, low[at] - most[at], high[at] - least[at])
            if least[at] != most[at] and (low[at] > high[at - 1] or high[at] == low[at - 1]):
                self.decide(at, low[at] > high[at - 1])
