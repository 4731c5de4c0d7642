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
from collections.abc import Iterable, Sequence

from requorum.etcdfiles import messages
from requorum.etcdfiles.bolt.bbolt import BadPage, Bolt
from requorum.etcdfiles.faults import EtcdFileError
from requorum.etcdfiles.messages import Entry
from requorum.etcdfiles.protowire import WireError
from requorum.etcdfiles.replay import matching, requests, simulate
from requorum.etcdfiles.replay.simulate import Written
from requorum.etcdfiles.replay.writes import WalWrites, fingerprint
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
                    next(rows) for _, rows in itertools.groupby(matching.records_of(bolt), lambda row: row.revision)
                )
                surplus, after = count_surplus(revisions, db.last_revision, candidates, begins_empty=begins_empty)
                if surplus:
                    break
            else:
                return None
            writes = WalWrites(entries)
            explained = begins_empty and all(_writers(writes, written) != [] for written in matching.records_of(bolt))
        later = [entry for entry in entries if entry.index > after]
        return Reapplied(revisions=surplus, only_puts=simulate.has_only_plain_puts(later), explained=explained)
    except (EtcdFileError, BadPage, WireError):
        return None


def count_surplus(
    revisions: Iterable[Written], last_revision: int, applied: Sequence[Entry], *, begins_empty: bool
) -> tuple[int, int]:
    """Return a lower bound on the revisions that were written twice, and an index that precedes their entries.

    ``revisions`` has one change for each revision that survived compaction, newest first.
    """
    indexed, writes = WalWrites(applied), simulate.possible_writes(applied)
    seen: Counter[int | bytes] = Counter()
    repeats = surplus = after = 0
    lowest = 1 << 64
    for written in revisions:
        indexes = _writers(indexed, written)
        if indexes is None:
            continue
        if not indexes:
            return surplus, after
        revision, change = written.revision, written.record.key if written.deleted else fingerprint(written.record)
        seen[change] += 1
        repeats += seen[change] > len(indexes)
        if len(indexes) == 1 and indexes[0] < lowest and not written.deleted:
            # Compaction removes the first copy of a repeated write, but the revision numbers still show it.
            excess = max(repeats, last_revision - revision - (len(writes) - bisect.bisect_right(writes, indexes[0])))
            if excess > surplus:
                surplus, after = excess, indexes[0]
        lowest = min(lowest, indexes[-min(seen[change], len(indexes))])
    excess = max(repeats, last_revision - 1 - len(writes)) if begins_empty and seen else 0
    return (excess, 0) if excess > surplus else (surplus, after)


def _writers(writes: WalWrites, written: Written) -> list[int] | None:
    """Return the entries that state a record's change, or None if an entry can have made it without stating it."""
    if written.deleted:
        named = writes.deletes.get(requests.DeleteRange(written.record.key, b""), [])
        return None if writes.deletes_unnamed_keys else named
    mark = writes.mark_of(written.record)
    return None if mark is None else writes.puts.get(mark, [])
