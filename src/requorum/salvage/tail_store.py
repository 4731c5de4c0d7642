"""Simulate a store in which the state of some keys is lost."""

import copy
import enum
from collections.abc import Sequence
from dataclasses import dataclass, field, replace

from requorum.etcdfiles import messages, protowire
from requorum.etcdfiles.replay import requests, simulate
from requorum.salvage.fill_compare import is_put, name_of
from requorum.salvage.fill_replay import UnknownOutcome, encode
from requorum.salvage.model import Record, Remains, revision_key
from requorum.salvage.tail_evidence import expected_revision, guard_of


class Assume(enum.Enum):
    """What to assume of a request whose outcome depends on lost data."""

    NOTHING = enum.auto()
    WROTE = enum.auto()
    FAILED = enum.auto()
    LIKELY = enum.auto()
    """Lost records changed nothing, except that a key has the revision that a client expects."""


@dataclass
class PartialStore(simulate.Store):
    """The keys that a WAL's tail touches. ``keys`` has the last surviving version of those that are ``unknown``."""

    unknown: set[bytes] = field(default_factory=set)
    uncounted: set[bytes] = field(default_factory=set)
    """The keys of which only the version and the creation revision are unknown."""
    guessed: set[bytes] = field(default_factory=set)
    """The keys whose entry in ``keys`` may be one that etcd never wrote."""
    complete_leases: set[int] = field(default_factory=set)
    """The leases whose keys are all known."""
    leases_known: bool = True
    all_named: bool = False
    """Whether every key that may exist is in ``keys`` or ``unknown``."""
    peers: Sequence[Remains] = ()
    """Later dbs of the same timeline."""
    _guessing: bool = False
    _records: list[Record] = field(default_factory=list)

    def fork(self) -> "PartialStore":
        """Return an independent copy."""
        return PartialStore(**{name: copy.copy(value) for name, value in vars(self).items()})

    def run(self, request: requests.Request, assume: Assume) -> list[Record]:
        """Apply a request and return its records. Raises UnknownOutcome, and changes nothing then."""
        self._records, self._guessing = [], assume is Assume.LIKELY
        if isinstance(request, requests.Grant) and self.leases_known and request.lease not in self.leases:
            self.complete_leases.add(request.lease)
        try:
            self.apply_request(request)
        except UnknownOutcome:
            if assume is Assume.NOTHING:
                raise
            if isinstance(request, requests.Revoke):
                self.leases.discard(request.lease)
                self.revision += assume is Assume.WROTE
            elif not guard_of(request) and not (isinstance(request, requests.DeleteRange) and not request.end):
                raise
            elif assume is Assume.WROTE:
                (write,) = requests.writes_of(request)
                if isinstance(write, requests.DeleteRange):
                    self._delete(write.key)
                elif write.ignore_value or write.ignore_lease or (self.leases_known and self.put_fails(write)):
                    raise
                else:
                    self._put(write, created=expected_revision(guard_of(request)) == 0)
                self.revision += 1
        return self._records

    def forget(self, request: requests.Request) -> set[bytes]:
        """Mark the keys that a request may have changed as unknown, and return them."""
        names: set[bytes] = set()
        if isinstance(request, requests.Revoke):
            names.update(self.keys_of_lease(request.lease))
            self.leases.discard(request.lease)
        elif isinstance(request, requests.Grant | requests.Compaction):
            self.run(request, Assume.NOTHING)
        for write in requests.writes_of(request):
            if isinstance(write, requests.Put):
                self.complete_leases.discard(write.lease)
            wide = isinstance(write, requests.DeleteRange) and write.end
            names.update(self.keys_in_range(write.key, wide) if wide else [write.key])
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
        if (expected := expected_revision(compare)) and compare.key in self.unknown:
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

    def revoke(self, lease: int) -> None:
        """Delete a lease and the keys that are known to have it. Raises UnknownOutcome."""
        if lease in self.leases or not self.leases_known:
            names = [name for name in self.keys_of_lease(lease) if self._guessing or self._knows(name)]
            self._require(names or lease in self.complete_leases or (self.all_named and not self.unknown))
            self.leases.discard(lease)
            self.write([requests.DeleteRange(name, b"") for name in sorted(names)])

    def write(self, operations: Sequence[requests.Op]) -> None:
        """Apply operations as one revision. Raises UnknownOutcome if they may or may not change anything."""
        plan = self.plan(operations)
        deletes = [write for write in plan if isinstance(write, requests.DeleteRange)]
        present = [name for write in deletes for name in self.keys_in_range(write.key, write.end)]
        self._require(self.unknown.isdisjoint(present))
        self._require(present or len(deletes) < len(plan) or all(self._knows(op.key, op.end) for op in deletes))
        for write in plan:
            if isinstance(write, requests.Put):
                self._put(write)
                continue
            for name in sorted(self.keys_in_range(write.key, write.end)):
                self._delete(name)
            self.unknown -= {name for name in self.unknown if write.covers(name)} if write.end else {write.key}
        self.revision += bool(self._records)

    def _put(self, put: requests.Put, *, created: bool = False) -> None:
        main, name = self.revision + 1, put.key
        if created:
            self.keys.pop(name, None)
            self.uncounted.discard(name)
        elif name in self.unknown:
            self.uncounted.add(name)
        self.unknown.discard(name)
        super().write([put])
        self.revision = main - 1
        for peer in self.peers if name in self.uncounted else ():
            for record in filter(is_put, peer.records(revision_key(main), revision_key(main + 1))):
                if name_of(record) == name:
                    theirs = messages.decode_key_value(record.value)
                    self.keys[name] = replace(theirs, value=self.keys[name].value, lease=self.keys[name].lease)
                    self.uncounted.discard(name)
        self._records.append(Record(revision_key(main, len(self._records)), encode(self.keys[name])))

    def _delete(self, name: bytes) -> None:
        self.keys.pop(name, None)
        self.unknown.discard(name)
        self.uncounted.discard(name)
        key = revision_key(self.revision + 1, len(self._records))
        self._records.append(Record(key + b"t", protowire.bytes_field(1, name)))
