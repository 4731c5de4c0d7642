"""Check that every record in a db was written by an entry in the member's WAL, and that etcd did not recreate that WAL.

bbolt has no page checksums, so etcd cannot detect a flipped bit in a key or value, and there may be no other db to
compare with. WAL entries do have checksums. As far back as the WAL goes, each record must match an entry, and the
versions of each key must be consecutive.
"""

import os
import sys
from dataclasses import dataclass
from itertools import chain
from typing import Dict, List, NamedTuple, Optional, Sequence, Tuple

from requorum.etcd import messages
from requorum.etcd.bolt.bbolt import BadPage, Bolt
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.messages import Entry
from requorum.etcd.mvcc.dbfile import DbFacts
from requorum.etcd.protowire import WireError
from requorum.etcd.replay import simulate
from requorum.etcd.replay.matching import records_newest_first
from requorum.etcd.replay.writes import WalWrites, fingerprint
from requorum.etcd.wal import waldir
from requorum.etcd.wal.waldir import Log

MAX_WAL_BYTES = 1 << 29
"""The WAL size, in bytes, above which a db's records are not checked against the WAL."""
MIN_MATCHES = 5
"""The number of revisions that must match WAL entries, in order, to rule out a chance match."""
MAX_MISSES = 1000
"""The maximum number of consecutive db records without a matching WAL entry.

Beyond this limit, the search stops and assumes that the older records predate the WAL.
"""
MAX_LOOKBACK = 20_000
"""The maximum number of db records to search backward for a key's previous version."""
QUICK_CHECK_RECORDS = 10_000
"""The number of a db's oldest records to compare with the WAL if the db is not read in full."""


@dataclass(frozen=True)
class Provenance:
    """The result of checking a db's records against a WAL.

    - ``records``: the number of records that were checked, each of which should match a WAL entry.
    - ``unmatched``: the number of those records that match no entry.
    - ``why``: a description of the newest unmatched or out-of-sequence record.
    - ``complete``: whether the available entries cover the db's whole history.
    - ``extra_revisions``: the number of the db's revisions that are newer than the WAL, and so cannot be checked.
    """

    records: int = 0
    unmatched: int = 0
    why: str = ""
    complete: bool = False
    extra_revisions: int = 0


NOT_CHECKED = Provenance()


def check_provenance(
    facts: DbFacts,
    wal: Optional[Log],
    begins_empty: bool,
    index_known: bool = True,
    peer_entries: Sequence[Entry] = (),
    peer_applied_to: int = 0,
) -> Provenance:
    """Check a db's records against WAL entries. Return ``NOT_CHECKED`` if the check is not possible.

    The check covers the gapless range of entries that ends at the db's consistent index. It skips revisions that may
    have been written by entries missing from the WAL.

    - ``begins_empty``: the WAL starts with an empty store, so the entries before its first gap are also checked.
    - ``index_known``: the caller has confirmed the db's consistent index.
    - ``peer_entries``: the entries of another WAL on the same timeline, starting at index 1.
    - ``peer_applied_to``: the index up to which this db applied ``peer_entries``.
    """
    index = facts.consistent_index
    if facts.damage:
        return NOT_CHECKED
    try:
        if wal is not None and sum(os.path.getsize(segment.path) for segment in wal.segments) > MAX_WAL_BYTES:
            return NOT_CHECKED
        prefix_end, suffix_start = 0, index + 1
        if wal is not None and wal.runs:
            prefix_end = wal.readable_to(wal.runs[0].first) if begins_empty else 0
            suffix_start = _suffix_start(wal, index)
        prefix_end = min(max(prefix_end, peer_applied_to), index)
        has_gap = 0 < prefix_end < suffix_start - 1
        writes = WalWrites(chain(peer_entries, waldir.entries_of(wal) if wal is not None else ()))
        may_reject = bool(facts.alarms) or facts.auth_enabled or writes.may_reject
        suffix = range(suffix_start, index + 1)
        suffix_min, suffix_max = _count_writes(writes, suffix_start, index, may_reject=may_reject)
        gap_start, gap_end = 0, facts.revision - suffix_min
        if prefix_end and not has_gap:
            gap_start = facts.revision
        elif has_gap:
            prefix_min, prefix_max = _count_writes(writes, 0, prefix_end, may_reject=may_reject)
            replayed = _count_revisions(wal, peer_entries, prefix_end)
            if replayed is not None:
                prefix_min = prefix_max = replayed
            missing = suffix_start - 1 - prefix_end  # each missing entry wrote at most one revision
            gap_start = 1 + prefix_min
            if index_known:
                gap_start = max(gap_start, facts.revision - suffix_max - missing)
            gap_end = min(gap_end, 1 + prefix_max + missing)
        if gap_start < facts.revision:
            gap_end = min(gap_end, _suffix_base_revision(facts, writes, suffix))
        max_revision = facts.revision
        if wal is not None and gap_start == max_revision == facts.last_revision and not (index_known or peer_entries):
            replayed = _count_revisions(wal, (), wal.last[1])
            max_revision = min(max_revision, replayed + 1) if replayed is not None else max_revision
        return _check_records(facts, writes, suffix, gap_start, max(gap_start, gap_end), max_revision)
    except (BadPage, WireError, EtcdFileError, OSError):
        return NOT_CHECKED


def matches_wal_since(facts: DbFacts, wal: Log, revision: int) -> bool:
    """Return whether all db records after ``revision`` are consistent with the WAL.

    Each record must match a WAL entry and be the next version of its key. The result is also False if the db cannot be
    read. Use :func:`check_provenance` to tell a read error from a mismatch.
    """
    try:
        writes = WalWrites(entry for entry in wal.entries.values() if entry.index <= facts.consistent_index)
        newer: Dict[bytes, _Version] = {}
        remaining = MAX_LOOKBACK
        for main, sub, tombstone, kv in records_newest_first(facts):
            remaining -= main <= revision
            if not remaining or (main <= revision and not newer):
                return True
            after = newer.pop(kv.key, None)
            current = _Version(main, kv.create_revision, kv.version, tombstone)
            if after and not _follows(after, current):
                return False
            if tombstone and main > revision:
                newer[kv.key] = current
            if tombstone or main <= revision:
                continue
            if not writes.explains(kv) or (sub and kv.key not in writes.later_keys):
                return False
            if not _follows(current, None):
                newer[kv.key] = current
    except (BadPage, WireError, EtcdFileError, OSError):
        return False
    return all(version.revision <= facts.compact_revision for version in newer.values())


def _suffix_start(wal: Log, index: int) -> int:
    """Return the start of the gapless range of entries that ends at ``index``, or ``index + 1`` if that entry is missing."""
    first = index + 1
    for term_range in reversed(wal.runs):
        if term_range.first < first <= term_range.last + 1:
            first = term_range.first
    return first


def _count_writes(writes: WalWrites, first: int, last: int, *, may_reject: bool) -> Tuple[int, int]:
    """Return the least and the most revisions that the entries from ``first`` to ``last`` can have added."""
    possible = [must for index, must in writes.indexes.items() if must is not None and first <= index <= last]
    return 0 if may_reject else sum(possible), len(possible)


def _count_revisions(wal: Optional[Log], peer_entries: Sequence[Entry], prefix_end: int) -> Optional[int]:
    """Return the number of revisions that entries 1 to ``prefix_end`` add to an empty store.

    Return None if an entry is missing or may have been rejected.
    """
    store, applied = simulate.Store(1, 0, {}, set()), 0
    for entry in chain(peer_entries, waldir.entries_of(wal) if wal is not None else ()):
        if entry.index == applied + 1 <= prefix_end:
            store.apply((entry,))
            applied += 1
    return None if store.doubts or applied < prefix_end else store.revision - 1


def _check_records(
    facts: DbFacts, writes: WalWrites, suffix: range, gap_start: int, gap_end: int, max_revision: int
) -> Provenance:
    """Check each record against the previous version of its key, and against the WAL's writes.

    The WAL check skips revisions in the range (``gap_start``, ``gap_end``] and those after ``max_revision``. ``suffix``
    has the indexes of the WAL's last gapless range of entries.
    """
    records = unmatched = 0
    why = ""
    newer: Dict[bytes, _Version] = {}
    by_lease: Dict[bytes, int] = {}  # deleted keys that no entry names, so a lease must have ended
    pending_deletes: List[Tuple[int, bytes]] = []  # deletes not yet matched with an entry at or before `until`
    until = sys.maxsize
    for main, sub, tombstone, kv in records_newest_first(facts):
        if main <= gap_end and not gap_start:
            return Provenance(records, unmatched, why)
        after = newer.pop(kv.key, None)
        current = newer[kv.key] = _Version(main, kv.create_revision, kv.version, tombstone)
        if after and not _follows(after, current):
            why = (
                why or f"revision {after.revision} in the db is inconsistent with the previous version of the same key"
            )
        deleted_at = by_lease.pop(kv.key, 0)
        if deleted_at and not tombstone and not writes.may_delete(kv.key, kv.lease):
            why = why or f"revision {deleted_at} in the db is a delete that matches no WAL entry"
        if gap_start < main <= gap_end or main > max_revision:
            pending_deletes.clear()
            continue
        if tombstone:
            pending_deletes.append((main, kv.key))
            if not writes.may_delete(kv.key, 0):
                by_lease[kv.key] = main
            continue
        entry_index = writes.sole_writer(kv)
        if entry_index in suffix and entry_index <= until:
            for revision, key in pending_deletes:
                if not why and not writes.may_delete(key, None, entry_index, until):
                    why = f"revision {revision} in the db is a delete that matches no WAL entry at that point in the history"
            pending_deletes, until = [], entry_index
        records += 1
        if not writes.explains(kv):
            unmatched += 1
            why = why or f"revision {main} in the db is a write that matches no WAL entry"
        elif sub and kv.key not in writes.later_keys:
            why = (
                why
                or f"a write at revision {main} has sub revision {sub} in the db, but the WAL implies sub revision 0"
            )
    for version in newer.values():
        if version.revision > facts.compact_revision and not _follows(version, None):
            why = why or f"revision {version.revision} in the db changes a key that was never created"
    return Provenance(records, unmatched, why, gap_start >= facts.revision, facts.revision - max_revision)


def _suffix_base_revision(facts: DbFacts, writes: WalWrites, suffix: range) -> int:
    """Return a revision after which every db record must come from the WAL's last gapless range of entries.

    Db records are matched with WAL entries, newest first. The oldest matches could be coincidences, so the oldest
    ``MIN_MATCHES - 1`` are discarded. The result is the oldest remaining match, or the db's current revision if none
    remains. Simply counting the entries would be imprecise, because conditional writes can fail.
    """
    hits: List[int] = []
    low, missed = facts.consistent_index, 0
    for main, _, tombstone, kv in records_newest_first(facts):
        if tombstone:
            continue
        index = writes.sole_writer(kv)
        index = index if index in suffix else 0
        missed = missed + 1 if not index else 0
        if missed > MAX_MISSES or index > low:
            break
        if index and main not in hits[-1:]:
            low = index
            hits.append(main)
    return hits[-MIN_MATCHES] if len(hits) >= MIN_MATCHES else facts.revision


class _Version(NamedTuple):
    """The position of a db record in its key's history."""

    revision: int
    created: int
    version: int
    is_tombstone: bool


def _follows(after: _Version, before: Optional[_Version]) -> bool:
    """Return whether ``after`` is a valid next version of ``before``, which is None if the key did not exist."""
    existed = before is not None and not before.is_tombstone
    if after.is_tombstone:
        return existed
    if before is None or not existed:
        return after.created == after.revision and after.version == 1
    return after.created == before.created and after.version == before.version + 1


def is_recreated_wal(facts: DbFacts, wal: Log, *, in_full: bool) -> bool:
    """Return whether the WAL appears to have been recreated next to an existing db.

    Such a WAL starts at index 1, ends before the db's consistent index, and has no writes in common with the db. A WAL
    that merely lost its tail does not qualify, because its first writes match the db's oldest records.

    A member that lost its WAL but kept its db bootstraps the cluster again if its configuration allows. For example,
    the first host of a kubeadm cluster is configured as the only initial member, so it bootstraps with its old member
    and cluster ids. etcd treats new entries up to the db's consistent index as already applied, and does not respond to
    their clients (server.go, applyEntryNormal). Such a WAL therefore says nothing about the cluster's history.
    """
    end = max([wal.last[1], *(last for _, last in wal.unreadable.ranges)])
    if facts.damage or not wal.runs or wal.runs[0].first != 1 or end >= facts.consistent_index:
        return False
    try:
        puts = WalWrites(waldir.entries_of(wal)).puts
        with Bolt(facts.path) as bolt:
            bucket = bolt.bucket(b"key")
            for count, item in enumerate(bolt.items(bucket) if bucket is not None and puts else ()):
                if count == QUICK_CHECK_RECORDS and not in_full:
                    break
                if fingerprint(messages.decode_key_value(item.value)) in puts:
                    return False
    except (BadPage, WireError, EtcdFileError, OSError):
        return False
    return True
