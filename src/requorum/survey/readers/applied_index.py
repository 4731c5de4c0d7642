"""Find the last entry that a db has really applied. Its consistent index may be ahead of its data (etcd#13766)."""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping, Sequence

from requorum.etcdfiles.bolt.bbolt import BadPage
from requorum.etcdfiles.faults import EtcdFileError
from requorum.etcdfiles.messages import Entry
from requorum.etcdfiles.mvcc.dbfile import DbFacts
from requorum.etcdfiles.mvcc.verify import DbScan
from requorum.etcdfiles.protowire import WireError
from requorum.etcdfiles.replay import alignment, matching, permissions, requests, simulate
from requorum.etcdfiles.replay.writes import EntryWrites
from requorum.etcdfiles.wal.waldir import Log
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
