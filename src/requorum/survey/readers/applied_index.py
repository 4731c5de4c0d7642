"""Find which entries a db has really applied, and the revisions that it gained by applying some twice.

A db's consistent index may be ahead of its data (etcd#13766).
"""

from __future__ import annotations

import bisect
import dataclasses
import itertools
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence

from requorum.etcd import messages
from requorum.etcd.bolt.bbolt import BadPage, Bolt
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.messages import Entry
from requorum.etcd.mvcc.dbfile import DbFacts
from requorum.etcd.mvcc.verify import DbScan
from requorum.etcd.protowire import WireError
from requorum.etcd.replay import alignment, matching, permissions, requests, simulate
from requorum.etcd.replay.simulate import Written
from requorum.etcd.replay.writes import EntryWrites, WalWrites, fingerprint
from requorum.etcd.wal import waldir
from requorum.etcd.wal.waldir import Log
from requorum.hosts.timeouts import time_limit
from requorum.survey.evidence.model import DbEvidence, Reapplied
from requorum.survey.readers import cache


def applied_index(facts: DbFacts, wal: Log, verified: DbScan | None, aligned: alignment.WalAlignment | None) -> int:
    """Return the index of the last WAL entry that is reflected in the db's data.

    This is normally the consistent index, but etcd#13766 or a flipped bit can make that index too high. To detect this,
    look for a supposedly applied entry whose write is missing from the db.
    """
    consistent, revision = facts.consistent_index, facts.last_revision
    if revision < 2 or facts.damage or facts.revision != revision:
        return consistent
    try:
        (stored,) = matching.latest_revisions(facts, 1)
    except (BadPage, WireError, EtcdFileError):
        return consistent
    for index in matching.consecutive(wal.entries, consistent, 0):
        writes = EntryWrites(requests.request_or_undecodable(wal.entries[index]))
        if writes.request is requests.UNDECODABLE:
            return consistent
        if writes.names(stored):
            return index_before_missing_write(facts, wal.entries, verified, index)
        if writes.could_write(stored):
            break
    if (
        aligned is not None
        and aligned.kind == alignment.RECORDS
        and all(index in wal.entries for index in range(aligned.index + 1, consistent + 1))
    ):
        return index_before_missing_write(facts, wal.entries, verified, aligned.index)
    return consistent


def index_before_missing_write(
    facts: DbFacts, entries: Mapping[int, Entry], verified: DbScan | None, last_write: int
) -> int:
    """Find the first WAL entry whose write is missing from the db, and return the preceding index.

    Return the db's consistent index if no write is known to be missing. ``last_write`` is the index of the entry that
    wrote the db's last revision. Only later entries are checked.
    """
    between = [entries[index] for index in range(last_write + 1, facts.consistent_index + 1)]
    if not simulate.possible_writes(between) or verified is None:
        return facts.consistent_index
    # No key has changed since last_write, so the state at that entry is the current one minus the newer leases.
    store = store_of(facts, verified)
    store.leases -= {
        request.lease
        for request in map(requests.request_or_undecodable, between)
        if isinstance(request, requests.Grant)
    }
    # One entry with unknown permissions would make the whole outcome inexact, and hide another entry's missing write.
    outcome = store.apply([entry for entry in between if not _may_be_denied(entry, store)])
    return outcome.writes[0] - 1 if outcome.writes and outcome.exact else facts.consistent_index


def _may_be_denied(entry: Entry, store: simulate.Store) -> bool:
    """Return True if it is unclear from the db's users and roles whether etcd allowed or denied the entry's request."""
    try:
        return (
            store.policy is not None
            and store.policy.permits(entry, requests.request_of(entry), store.keys_of_lease) is None
        )
    except WireError:
        return False


def store_of(facts: DbFacts, verified: DbScan) -> simulate.Store:
    """Return a simulated store with the db's keys, leases and permissions."""
    policy = permissions.read_policy(facts) if facts.auth_enabled else None
    doubts = [simulate.AUTH_DOUBT] if facts.auth_enabled and policy is None else []
    return simulate.Store(
        facts.revision, facts.compact_revision, dict(verified.live), set(verified.leases), doubts, policy
    )


def align_with_entries(
    facts: DbFacts, entries: Sequence[Entry], *, begins_empty: bool
) -> alignment.WalAlignment | None:
    """Use another member's WAL to find the last entry that was applied to a db.

    That entry's index may be lower than the db's consistent index.
    """
    aligned = alignment.align_with_entries(facts, entries, begins_empty=begins_empty)
    by_index = {entry.index: entry for entry in entries}
    if aligned is None or aligned.kind != alignment.RECORDS or facts.consistent_index not in by_index:
        return aligned
    between = [by_index[index] for index in range(aligned.index + 1, facts.consistent_index + 1)]
    try:
        verified = cache.read(facts.path, simulate.required_keys(between)) if between else None
    except EtcdFileError:
        return aligned
    last_applied = index_before_missing_write(facts, by_index, verified, aligned.index)
    if last_applied == facts.consistent_index:
        return aligned
    return alignment.WalAlignment(
        alignment.MOVED, last_applied, why=f"the write in entry {last_applied + 1} is missing from the db"
    )


def after_bump(facts: DbFacts, bump: int) -> DbFacts:
    """Return a db's facts after a restore with ``--bump-revision`` and ``--mark-compacted``, or as they are for 0.

    etcdutl adds the bump to the revision of the last record.
    """
    revision = facts.last_revision + bump
    return dataclasses.replace(facts, revision=revision, compact_revision=revision) if bump else facts


@time_limit(600.0)
def read_reapplied(
    db: DbEvidence, wal_dir: str, first: int, peer_entries: tuple[bytes, ...], *, begins_empty: bool
) -> Reapplied | None:
    """Return evidence that the db applied entries twice, or None if there is none.

    The entries start at index ``first``. They come from ``wal_dir`` or, if that is empty, from ``peer_entries``. Set
    ``begins_empty`` if the store was empty before them.

    etcd applies entries again if its consistent index is too low. The db then passes a full read, and has a higher
    revision than the other members without having newer data.

    The db's revisions are read newest first, for as long as some entry could have written each. An entry writes at most
    one revision, so any surplus was applied twice. Clients can repeat a write that is older than the entries, so a
    surplus counts only back to a known point: a put that occurs in exactly one entry, or the empty store.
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
