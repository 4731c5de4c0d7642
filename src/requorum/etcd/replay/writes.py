"""Index what WAL entries can have written, to answer the question "which entry wrote this record?".

An entry is a request, not its result. So everything here is an upper bound: if an entry cannot have written a record,
it did not, but if it can, it may still have failed. Values are kept as hashes, which are valid only in this process.
"""

import sys
from bisect import bisect_left, insort
from typing import Callable, Dict, FrozenSet, Iterable, Iterator, List, Mapping, NamedTuple, Optional, Set, Tuple, Union

from requorum.etcd.messages import Entry, KeyValue
from requorum.etcd.replay import requests
from requorum.etcd.replay.requests import DeleteRange, Op, Put, Request, Revoke, Txn

Change = Tuple[bytes, Optional[int]]
"""A key and the hash of its new value, or None if it was deleted."""


def change_of(record: KeyValue, *, deleted: bool) -> Change:
    """Return the change that a db's record shows."""
    return record.key, None if deleted else hash(record.value)


def fingerprint(write: Union[Put, KeyValue]) -> int:
    """Return a hash that is equal for a put and its record."""
    return hash((write.key, write.value, write.lease))


class Revision(NamedTuple):
    """The changes that a db has of one revision. Unless it is ``whole``, compaction may have removed some or all."""

    number: int
    changes: FrozenSet[Change] = frozenset()
    whole: bool = False


class _Branch(NamedTuple):
    """One outcome of a request.

    - ``required``: the puts that it always makes. A delete is never required, because its key may not exist.
    - ``named``: the changes of which it states the key and the value.
    - ``kept``: the keys that it puts without stating the value.
    - ``ranges``: the ranges that it deletes.
    """

    required: FrozenSet[Change]
    named: FrozenSet[Change]
    kept: FrozenSet[bytes]
    ranges: Tuple[DeleteRange, ...]

    def could_write(self, revision: Revision) -> bool:
        if revision.whole and not self.required <= revision.changes:
            return False
        for key, value in revision.changes - self.named:
            if not (any(span.covers(key) for span in self.ranges) if value is None else key in self.kept):
                return False
        return True


def _branch_of(operations: Iterable[Op]) -> _Branch:
    required, named, kept, ranges = set(), set(), set(), []
    for operation in operations:
        for write in requests.writes_of(operation):
            if isinstance(write, DeleteRange) and write.end:
                ranges.append(write)
            elif isinstance(write, Put) and write.ignore_value:
                kept.add(write.key)
            else:
                change = write.key, hash(write.value) if isinstance(write, Put) else None
                named.add(change)
                if write is operation and isinstance(write, Put):  # a nested put has conditions of its own
                    required.add(change)
    return _Branch(frozenset(required), frozenset(named), frozenset(kept), tuple(ranges))


class EntryWrites:
    """The revisions that one request can have written."""

    def __init__(self, request: Request) -> None:
        self.request = request
        self._branches: List[_Branch] = []
        if isinstance(request, Txn):
            self._branches = [_branch_of(request.success), _branch_of(request.failure)]
        elif isinstance(request, (Put, DeleteRange)):
            self._branches = [_branch_of([request])]
        self.named: Set[Change] = {change for branch in self._branches for change in branch.named}
        """The changes of which the request states the key and the value."""
        self.has_unnamed = any(branch.kept or branch.ranges for branch in self._branches)
        """Whether it deletes a range, or puts a key without stating the value."""

    def could_write(self, revision: Revision) -> bool:
        """Return whether the request can have written a revision."""
        if self.request is requests.UNDECODABLE:
            return True
        if isinstance(self.request, Revoke):
            return all(value is None for _, value in revision.changes)
        return requests.may_write(self.request) and any(branch.could_write(revision) for branch in self._branches)

    def names(self, revision: Revision) -> bool:
        """Return whether the request can have written a revision, and states one of its changes."""
        return not self.named.isdisjoint(revision.changes) and self.could_write(revision)


class PutIndex(Mapping[int, List[int]]):
    """The positions of puts by their hash, in the order of adding. Most puts occur once, and need no list."""

    def __init__(self) -> None:
        self._first: Dict[int, int] = {}
        self._later: Dict[int, List[int]] = {}

    def add(self, mark: int, position: int) -> None:
        """Record that the entry at ``position`` has a put."""
        if self._first.setdefault(mark, position) != position:
            later = self._later.setdefault(mark, [])
            if position not in later[-1:]:
                later.append(position)

    def first(self, mark: int) -> int:
        """Return the first position of a put. Raises KeyError."""
        return self._first[mark]

    def only(self, mark: int) -> int:
        """Return the position of a put that occurs exactly once, or 0."""
        return 0 if mark in self._later else self._first.get(mark, 0)

    def __getitem__(self, mark: int) -> List[int]:
        return [self._first[mark], *self._later.get(mark, ())]

    def __contains__(self, mark: object) -> bool:
        return mark in self._first

    def __iter__(self) -> Iterator[int]:
        return iter(self._first)

    def __len__(self) -> int:
        return len(self._first)


class WalWrites:
    """The writes of any number of entries, which may come in any order and with any gaps.

    - ``puts``: the indexes of the entries that have a put, by its :func:`fingerprint`.
    - ``deletes``: the indexes of the entries that have a delete or a revocation, in order, by that request.
    - ``indexes``: for each entry, whether it must write unless it is rejected, or None if it cannot write.
    - ``reused_keys``: the keys that a put leaves with their value or lease. Their records may match no entry.
    - ``later_keys``: the keys that a put may write after another write of the same entry.
    - ``may_reject``: whether an entry concerns alarms or authentication.

    With the default ``decode``, a malformed entry raises WireError.
    """

    def __init__(self, entries: Iterable[Entry], decode: Callable[[Entry], Request] = requests.request_of) -> None:
        self.puts = PutIndex()
        self.deletes: Dict[Union[DeleteRange, Revoke], List[int]] = {}
        self.indexes: Dict[int, Optional[bool]] = {}
        self.reused_keys: Set[bytes] = set()
        self.later_keys: Set[bytes] = set()
        self.may_reject = False
        self._ranges: Set[DeleteRange] = set()
        self._revocations: List[int] = []
        for entry in entries:
            self.add(entry.index, decode(entry))

    def add(self, index: int, request: Request) -> None:
        """Add the request of one entry."""
        if not requests.may_write(request):
            self.indexes.setdefault(index, None)
            self.may_reject |= requests.may_reject_writes(request)
            return
        self.indexes[index] = requests.is_plain_put(request)
        self.later_keys.update(put.key for put in _later_puts(request))
        for operation in requests.operations_in(request):
            if isinstance(operation, Put):
                self.puts.add(fingerprint(operation), index)
                if operation.ignore_value or operation.ignore_lease:
                    self.reused_keys.add(operation.key)
            elif isinstance(operation, (DeleteRange, Revoke)):
                insort(self.deletes.setdefault(operation, []), index)
                if isinstance(operation, Revoke):
                    insort(self._revocations, index)
                elif operation.end:
                    self._ranges.add(operation)

    @property
    def deletes_unnamed_keys(self) -> bool:
        """Whether an entry deletes a range or revokes a lease."""
        return bool(self._ranges or self._revocations)

    def mark_of(self, record: KeyValue) -> Optional[int]:
        """Return a record's fingerprint, or None if it may have its value or lease from an earlier put."""
        return None if record.key in self.reused_keys else fingerprint(record)

    def explains(self, record: KeyValue) -> bool:
        """Return whether some entry can have written a put's record."""
        return record.key in self.reused_keys or fingerprint(record) in self.puts

    def sole_writer(self, record: KeyValue) -> int:
        """Return the only entry that can have written a put's record, or 0 if there are several or none."""
        return 0 if record.key in self.reused_keys else self.puts.only(fingerprint(record))

    def may_delete(self, key: bytes, lease: Optional[int], first: int = 0, last: int = sys.maxsize) -> bool:
        """Return whether an entry from ``first`` to ``last`` can have deleted a key. A ``lease`` of None is unknown."""

        def in_range(indexes: List[int]) -> bool:
            position = bisect_left(indexes, first)
            return position < len(indexes) and indexes[position] <= last

        if in_range(self.deletes.get(DeleteRange(key, b""), [])):
            return True
        if lease != 0 and in_range(self._revocations if lease is None else self.deletes.get(Revoke(lease), [])):
            return True
        return any(span.covers(key) and in_range(self.deletes[span]) for span in self._ranges)


def _later_puts(request: Union[Request, Op]) -> Iterator[Put]:
    """Yield the puts that may follow another write of the same request, and so have a sub revision above 0."""
    for branch in (request.success, request.failure) if isinstance(request, Txn) else ():
        writes = [operation for operation in branch if not isinstance(operation, requests.Range)]
        for position, operation in enumerate(writes):
            yield from requests.puts_of(operation) if position else _later_puts(operation)
