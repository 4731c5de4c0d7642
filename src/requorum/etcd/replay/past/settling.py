"""Set aside the keys about which there is nothing to work out. In a large db, these are nearly all.

A key is settled if it has exactly one record, that record is the same put in the db and in every backup, and no freed
page or WAL entry has anything to do with the key. Its whole known history is then that put. Its record is decoded only
if someone asks for it.
"""

import itertools
import operator
from bisect import bisect_left, bisect_right
from typing import Collection, Dict, Iterable, Iterator, List, Mapping, Optional, Sequence, Set, Tuple

from requorum.etcd.mvcc.records import KeyFilter
from requorum.etcd.replay import requests
from requorum.etcd.replay.past.steps import Step, Txn
from requorum.etcd.replay.past.stored import Stored
from requorum.etcd.replay.past.table import RecordTable
from requorum.etcd.replay.past.versions import Change


class Settled(Mapping[bytes, List[Change]]):
    """The one version of each settled key. ``positions`` are those in the table of ``db``, in order."""

    def __init__(self, db: Optional[Stored] = None, positions: Optional[Dict[bytes, int]] = None) -> None:
        self.db, self.positions = db or Stored(), positions or {}
        # The newest is left out, and stands for all: it links the backups, and bounds the WAL's first revision.
        self._stand_in = self.positions.popitem()[0] if self.positions else b""

    def __getitem__(self, key: bytes) -> List[Change]:
        return self.db.load([self.positions[key]])

    def __contains__(self, key: object) -> bool:
        return key in self.positions

    def __iter__(self) -> Iterator[bytes]:
        return iter(self.positions)

    def __len__(self) -> int:
        return len(self.positions)

    def load(self, keys: Iterable[bytes]) -> List[Change]:
        """Return the versions of those ``keys`` that are settled, oldest first. Raises EtcdFileError."""
        return self.db.load(sorted(self.positions[key] for key in keys if key in self.positions))

    def release(self, keys: Collection[bytes]) -> List[Change]:
        """Remove what :func:`find` would have left out if steps had used ``keys``, and return its versions."""
        released = [self.positions.pop(key) for key in keys if key in self.positions]
        if self._stand_in in keys and self.positions:
            self._stand_in, position = self.positions.popitem()
            released.append(position)
        return self.db.load(sorted(released))

    def between(self, after: int, before: int) -> Iterator[Tuple[int, bytes]]:
        """Yield the revision and the key of each put between two revisions, oldest first."""
        table = self.db.table
        for position in range(bisect_right(table.revisions, after), bisect_left(table.revisions, before)):
            if table.keys[position] in self.positions:
                yield table.revisions[position], table.keys[position]


def find(db: Stored, backups: Sequence[Stored], steps: Sequence[Step]) -> Settled:
    """Return the settled keys of an intact db."""
    table, positions = db.table, _single_puts(db.table)
    for backup in backups:
        theirs = _single_puts(backup.table)
        positions = {
            key: position
            for key, position in positions.items()
            if key in theirs and backup.table.identity(theirs[key]) == table.identity(position)
        }
    wanted = _used_by(steps)
    unsettled = {*wanted.keys, *(record.key for record in db.freed), *_in_ranges(positions, wanted.ranges)}
    if wanted.leases:
        unsettled.update(itertools.compress(table.keys, map(wanted.leases.__contains__, table.leases)))
    if steps:  # an entry adds at most one revision, so the WAL must account for no older record than these
        oldest = db.revision - (db.index - steps[0].entry)
        unsettled.update(table.keys[bisect_right(table.revisions, oldest) :])
    for backup in backups:  # a backup's last put places it in the WAL
        newest_first = zip(reversed(backup.table.keys), reversed(backup.table.deleted))
        unsettled.add(next((key for key, deleted in newest_first if key and not deleted), b""))
    for key in unsettled:
        positions.pop(key, None)
    return Settled(db, positions)


def _single_puts(table: RecordTable) -> Dict[bytes, int]:
    """Return the position of each put that is the only record of its key."""
    positions = dict(zip(table.keys, itertools.count()))
    is_last = bytearray(len(table.keys))
    for position in positions.values():  # this is faster than looking up each key again
        is_last[position] = 1
    repeated = itertools.compress(table.keys, map(operator.not_, is_last))
    for key in itertools.chain(repeated, itertools.compress(table.keys, table.deleted), [b""]):
        positions.pop(key, None)
    return positions


def _used_by(steps: Sequence[Step]) -> KeyFilter:
    """Return a filter for the keys that steps read or write, and for the leases that they revoke."""
    spans: Set[Tuple[bytes, bytes]] = set()
    pending = [step.action for step in steps if isinstance(step.action, Txn)]
    while pending:
        txn = pending.pop()
        spans.update((condition.key, condition.end) for condition in txn.conditions)
        for operation in txn.success + txn.failure:
            if isinstance(operation, Txn):
                pending.append(operation)
            elif not isinstance(operation, requests.Range):
                spans.add((operation.key, operation.end if isinstance(operation, requests.DeleteRange) else b""))
    leases = {step.action.lease for step in steps if isinstance(step.action, requests.Revoke)}
    ranges = tuple(span for span in spans if span[1])
    return KeyFilter({key for key, end in spans if not end}, ranges, leases - {0})


def _in_ranges(keys: Iterable[bytes], ranges: Sequence[Tuple[bytes, bytes]]) -> Iterator[bytes]:
    ordered = sorted(keys) if ranges else []
    for key, end in ranges:
        yield from ordered[bisect_left(ordered, key) : None if end == b"\0" else bisect_left(ordered, end)]
