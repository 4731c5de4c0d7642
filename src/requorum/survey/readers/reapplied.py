"""Find revisions that a db gained by applying WAL entries twice. Runs on the hosts.

etcd applies entries again if its consistent index is too low. The db then passes a full read, and has a higher revision
than the other members without having newer data.

The db's revisions are read newest first, for as long as some entry could have written each. An entry writes at most one
revision, so any surplus was applied twice. Clients can repeat a write that is older than the entries, so a surplus
counts only back to a known point: a put that occurs in exactly one entry, or the empty store.
"""

from __future__ import annotations

import bisect
import itertools
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence

from requorum.etcdfiles import messages
from requorum.etcdfiles.bolt.bbolt import BadPage, Bolt
from requorum.etcdfiles.faults import EtcdFileError
from requorum.etcdfiles.messages import Entry
from requorum.etcdfiles.protowire import WireError
from requorum.etcdfiles.replay import requests, restore_point, simulate
from requorum.etcdfiles.replay.restore_point import Change
from requorum.etcdfiles.wal import waldir
from requorum.evidence.model import DbEvidence, Reapplied
from requorum.hosts.timeouts import time_limit


@time_limit(600.0)
def read_reapplied(
    db: DbEvidence, wal_dir: str, first: int, peer_entries: tuple[bytes, ...], *, begins_empty: bool
) -> Reapplied | None:
    """Return evidence that the db applied entries twice, or None if there is none.

    The entries start at index ``first``. They come from ``wal_dir`` or, if that is empty, from ``peer_entries``. Set
    ``begins_empty`` if the store was empty before them.
    """
    try:
        entries = [messages.decode_entry(raw) for raw in peer_entries]
        if wal_dir:
            by_index = waldir.read_log(wal_dir, from_index=first, keep_after=first - 1).entries
            entries = [by_index[index] for index in sorted(by_index) if index >= first]
        applied = [entry for entry in entries if entry.index <= db.consistent_index]
        if len(applied) != db.consistent_index - first + 1:
            return None
        with Bolt(db.path) as bolt:
            # A db that was saved partway through the second pass also has the writes of later entries.
            for candidates in (applied, entries):
                revisions = (
                    next(rows) for _, rows in itertools.groupby(restore_point.records(bolt), lambda row: row[0])
                )
                surplus, after = count_surplus(revisions, db.last_revision, candidates, begins_empty=begins_empty)
                if surplus:
                    break
            else:
                return None
            writers = _Writers(entries)
            explained = begins_empty and all(writers.explains(change) for _, change in restore_point.records(bolt))
        later = [entry for entry in entries if entry.index > after]
        return Reapplied(revisions=surplus, only_puts=simulate.has_only_plain_puts(later), explained=explained)
    except (EtcdFileError, BadPage, WireError):
        return None


def count_surplus(
    revisions: Iterable[tuple[int, Change | None]], last_revision: int, applied: Sequence[Entry], *, begins_empty: bool
) -> tuple[int, int]:
    """Return a lower bound on the revisions that were written twice, and an index that precedes their entries.

    ``revisions`` has one change for each revision that survived compaction, newest first.
    """
    writers = _Writers(applied)
    writes = simulate.possible_writes(applied)
    seen: Counter[Change] = Counter()
    repeats = surplus = after = 0
    lowest = 1 << 64
    for revision, change in revisions:
        if change is None:
            return surplus, after
        if writers.is_uncountable(change):
            continue
        indexes = writers.indexes.get(change, [])
        if not indexes:
            return surplus, after
        seen[change] += 1
        repeats += seen[change] > len(indexes)
        if len(indexes) == 1 and indexes[0] < lowest and change[1] is not None:
            # Compaction removes the first copy of a repeated write, but the revision numbers still show it.
            excess = max(repeats, last_revision - revision - (len(writes) - bisect.bisect_right(writes, indexes[0])))
            if excess > surplus:
                surplus, after = excess, indexes[0]
        lowest = min(lowest, indexes[-min(seen[change], len(indexes))])
    excess = max(repeats, last_revision - 1 - len(writes)) if begins_empty and seen else 0
    return (excess, 0) if excess > surplus else (surplus, after)


class _Writers:
    """The entries that could have made each change. ``indexes`` has those that name the key and the value."""

    def __init__(self, entries: Sequence[Entry]) -> None:
        self.indexes: dict[Change, list[int]] = {}
        self._kept_values: set[bytes] = set()
        self._deletes_unnamed_keys = False
        for entry in entries:
            for operation in _operations(requests.request_of(entry)):
                if isinstance(operation, requests.Put) and operation.ignore_value:
                    self._kept_values.add(operation.key)
                elif isinstance(operation, requests.Put):
                    self.indexes.setdefault((operation.key, operation.value), []).append(entry.index)
                elif isinstance(operation, requests.DeleteRange) and not operation.end:
                    self.indexes.setdefault((operation.key, None), []).append(entry.index)
                elif isinstance(operation, (requests.DeleteRange, requests.Revoke)):
                    self._deletes_unnamed_keys = True

    def explains(self, change: Change | None) -> bool:
        """Return whether some entry could have made the change."""
        return change is not None and (change in self.indexes or self.is_uncountable(change))

    def is_uncountable(self, change: Change) -> bool:
        """Return whether an entry could have made the change without naming it."""
        key, value = change
        return self._deletes_unnamed_keys if value is None else key in self._kept_values


def _operations(request: object) -> Iterator[object]:
    if isinstance(request, requests.Txn):
        for operation in (*request.success, *request.failure):
            yield from _operations(operation)
    else:
        yield request
