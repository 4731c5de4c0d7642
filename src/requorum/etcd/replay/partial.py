"""Apply requests to a store in which the state of some keys is lost.

The rules are those of :class:`~requorum.etcd.replay.simulate.Store`. This class only adds a check before each one:
if the rule would read something that is lost, it raises UnknownOutcome.

Invariants, unless the caller passes an assumption:

- ``revision`` is etcd's revision.
- A key that is not ``unknown`` has etcd's value, lease and mod revision, or is absent as it is in etcd.
- A request that raises UnknownOutcome has changed nothing.
"""

import copy
import enum
from dataclasses import dataclass, field, replace
from typing import Callable, List, Optional, Sequence, Set

from requorum.etcd.messages import KeyValue
from requorum.etcd.replay import requests, simulate
from requorum.etcd.replay.simulate import Written


class UnknownOutcome(Exception):
    """A request depends on something that may be lost."""


class Assume(enum.Enum):
    """What to assume of a request whose outcome depends on lost data."""

    NOTHING = enum.auto()
    WROTE = enum.auto()
    FAILED = enum.auto()
    LIKELY = enum.auto()
    """Lost records changed nothing, except that a key has the revision that a client expects."""


@dataclass
class PartialStore(simulate.Store):
    """The keys that some entries touch. ``keys`` has the last surviving version of those that are ``unknown``."""

    unknown: Set[bytes] = field(default_factory=set)
    uncounted: Set[bytes] = field(default_factory=set)
    """The keys of which only the version and the creation revision are unknown."""
    guessed: Set[bytes] = field(default_factory=set)
    """The keys whose entry in ``keys`` may be one that etcd never wrote."""
    complete_leases: Set[int] = field(default_factory=set)
    """The leases whose keys are all known."""
    leases_known: bool = True
    all_named: bool = False
    """Whether every key that may exist is in ``keys`` or ``unknown``."""
    lacks_deletions: bool = False
    """Whether a range or a lease that was deleted may also have had lost keys, whose deletions have no record."""
    find_record: Optional[Callable[[bytes, int], Optional[KeyValue]]] = None
    """A function that returns a key's record at a revision, if a later db of the same timeline has it."""
    _guessing: bool = False

    @property
    def has_exact_records(self) -> bool:
        """Whether the records that were returned so far are all that etcd wrote, and correct in every field."""
        return not (self.uncounted or self.lacks_deletions)

    def fork(self) -> "PartialStore":
        """Return an independent copy."""
        return PartialStore(**{name: copy.copy(value) for name, value in vars(self).items()})

    def run(self, request: requests.Request, assume: Assume = Assume.NOTHING) -> List[Written]:
        """Apply a request and return its records. Raises UnknownOutcome."""
        self._guessing = assume is Assume.LIKELY
        if isinstance(request, requests.Grant) and self.leases_known and request.lease not in self.leases:
            self.complete_leases.add(request.lease)
        try:
            return self.apply_request(request)
        except UnknownOutcome:
            if assume is Assume.NOTHING:
                raise
            return self._assume(request, wrote=assume is Assume.WROTE)

    def _assume(self, request: requests.Request, *, wrote: bool) -> List[Written]:
        """Apply a request of which it is known whether it wrote. Raises UnknownOutcome if that does not show what."""
        if isinstance(request, requests.Revoke):
            self.leases.discard(request.lease)
            self.revision += wrote
            self.lacks_deletions |= wrote
            return []
        guard = requests.guard_of(request)
        if not guard and not (isinstance(request, requests.DeleteRange) and not request.end):
            raise UnknownOutcome
        if not wrote:
            return []
        (write,) = requests.writes_of(request)
        if isinstance(write, requests.DeleteRange):
            record = self.delete(write.key)
        elif write.ignore_value or write.ignore_lease or (self.leases_known and self.put_fails(write)):
            raise UnknownOutcome
        else:
            if requests.expected_revision(guard) == 0:  # the condition held, so the key did not exist
                self.delete(write.key)
            record = self.put(write)
        self.revision += 1
        return [Written(self.revision, 0, isinstance(write, requests.DeleteRange), record)]

    def forget(self, request: requests.Request) -> Set[bytes]:
        """Mark the keys that a request may have changed as unknown, and return them."""
        names: Set[bytes] = set()
        if isinstance(request, requests.Revoke):
            names.update(self.keys_of_lease(request.lease))
            self.leases.discard(request.lease)
        elif isinstance(request, (requests.Grant, requests.Compaction)):
            self.run(request)
        for write in requests.writes_of(request):
            if isinstance(write, requests.Put):
                self.complete_leases.discard(write.lease)
            if isinstance(write, requests.DeleteRange) and write.end:
                names.update(self.keys_in_range(write.key, write.end))
            else:
                names.add(write.key)
        self.complete_leases -= {self.keys[name].lease for name in names if name in self.keys}
        self.unknown |= names
        return names

    def _require(self, known: object) -> None:
        if not known and not self._guessing:
            raise UnknownOutcome

    def _knows(self, key: bytes, end: bytes = b"") -> bool:
        if not end:
            return key not in self.unknown
        return self.all_named and not any(map(requests.DeleteRange(key, end).covers, self.unknown))

    def evaluate(self, compare: requests.Compare) -> bool:
        """Evaluate a condition. Raises UnknownOutcome."""
        expected = requests.expected_revision(compare)
        if expected and compare.key in self.unknown:
            old = None if compare.key in self.guessed else self.keys.get(compare.key)
            if not (old.mod_revision if old else 0) <= expected <= self.revision:
                return False
            if self._guessing:
                return True
        self._require(self._knows(compare.key, compare.end))
        if compare.target in (requests.BY_VERSION, requests.BY_CREATE) and compare.number:
            self._require(self.uncounted.isdisjoint(self.keys_in_range(compare.key, compare.end)))
        return super().evaluate(compare)

    def put_fails(self, put: requests.Put) -> bool:
        """Return whether etcd rejects a put. Raises UnknownOutcome."""
        self._require(not (put.ignore_value or put.ignore_lease) or self._knows(put.key))
        self._require(not put.lease or put.lease in self.leases or self.leases_known)
        return super().put_fails(put if self.leases_known else replace(put, lease=0))

    def assume_applied(self) -> bool:
        """Guess the outcome that most members have. Raises UnknownOutcome unless guessing."""
        self._require(False)
        return True

    def revoke(self, lease: int) -> List[Written]:
        """Delete a lease and the keys that are known to have it. Raises UnknownOutcome."""
        if self.leases_known and lease not in self.leases:
            return []
        names = [name for name in self.keys_of_lease(lease) if self._guessing or self._knows(name)]
        is_complete = lease in self.complete_leases or (self.all_named and not self.unknown)
        self._require(names or is_complete)
        self.lacks_deletions |= not is_complete
        return self.end_lease(lease, names)

    def write(self, operations: Sequence[requests.Op]) -> List[Written]:
        """Apply operations as one revision. Raises UnknownOutcome if they may or may not change anything."""
        plan = self.plan(operations)
        deletes = [write for write in plan if isinstance(write, requests.DeleteRange)]
        present = [name for write in deletes for name in self.keys_in_range(write.key, write.end)]
        is_complete = all(self._knows(write.key, write.end) for write in deletes)
        has_put = len(deletes) < len(plan)
        self._require(self.unknown.isdisjoint(present))
        self._require(present or has_put or is_complete)
        self.lacks_deletions |= not is_complete
        written = super().write(plan)
        for write in deletes:
            self.unknown -= {key for key in self.unknown if write.covers(key)} if write.end else {write.key}
        return written

    def put(self, put: requests.Put) -> KeyValue:
        """Store a put. That makes an unknown key known, except for its version and creation revision."""
        if put.key in self.unknown:
            self.unknown.remove(put.key)
            self.uncounted.add(put.key)
        record = super().put(put)
        if put.key in self.uncounted and self.find_record:
            original = self.find_record(put.key, record.mod_revision)
            if original:
                record = self.keys[put.key] = replace(original, value=record.value, lease=record.lease)
                self.uncounted.remove(put.key)
        return record

    def delete(self, key: bytes) -> KeyValue:
        """Remove a key, which makes its state known."""
        self.unknown.discard(key)
        self.uncounted.discard(key)
        return super().delete(key)
