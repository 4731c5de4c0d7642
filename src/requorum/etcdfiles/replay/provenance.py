"""Check that every record in a db was written by an entry in the member's WAL.

bbolt has no page checksums, so etcd cannot detect a flipped bit in a key or value, and there may be no other db to
compare with. WAL entries do have checksums. As far back as the WAL goes, each record must match an entry, and the
versions of each key must be consecutive.
"""

import os
import sys
from bisect import bisect_left, bisect_right
from dataclasses import dataclass
from itertools import chain
from operator import itemgetter
from typing import Dict, Iterable, Iterator, List, NamedTuple, Optional, Sequence, Set, Tuple, Union

from requorum.etcdfiles import messages
from requorum.etcdfiles.bolt import bbolt
from requorum.etcdfiles.bolt.bbolt import BadPage
from requorum.etcdfiles.faults import EtcdFileError
from requorum.etcdfiles.messages import Entry, KeyValue
from requorum.etcdfiles.mvcc import dbfile
from requorum.etcdfiles.mvcc.dbfile import DbFacts
from requorum.etcdfiles.mvcc.records import KeyFilter
from requorum.etcdfiles.protowire import WireError
from requorum.etcdfiles.replay import requests, simulate
from requorum.etcdfiles.wal import waldir
from requorum.etcdfiles.wal.waldir import Log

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
        written = _summarize_writes(
            facts,
            wal,
            peer_entries,
            prefix_end,
            suffix_start,
            _count_revisions(wal, peer_entries, prefix_end) if has_gap else None,
        )
        gap_start, gap_end = 0, facts.revision - written.suffix_min
        if prefix_end and not has_gap:
            gap_start = facts.revision
        elif has_gap:
            missing = suffix_start - 1 - prefix_end  # each missing entry wrote at most one revision
            gap_start = 1 + written.prefix_min
            if index_known:
                gap_start = max(gap_start, facts.revision - written.suffix_max - missing)
            gap_end = min(gap_end, 1 + written.prefix_max + missing)
        if gap_start < facts.revision:
            gap_end = min(gap_end, _suffix_base_revision(facts, written))
        max_revision = facts.revision
        if wal is not None and gap_start == max_revision == facts.last_revision and not (index_known or peer_entries):
            replayed = _count_revisions(wal, (), wal.last[1])
            max_revision = min(max_revision, replayed + 1) if replayed is not None else max_revision
        return _check_records(facts, written, gap_start, max(gap_start, gap_end), max_revision)
    except (BadPage, WireError, EtcdFileError, OSError):
        return NOT_CHECKED


def matches_wal_since(facts: DbFacts, wal: Log, revision: int) -> bool:
    """Return whether all db records after ``revision`` are consistent with the WAL.

    Each record must match a WAL entry and be the next version of its key. The result is also False if the db cannot be
    read. Use :func:`check_provenance` to tell a read error from a mismatch.
    """
    try:
        puts: Set[int] = set()
        partial_puts: Set[bytes] = set()
        later_puts: Set[bytes] = set()
        for entry in wal.entries.values():
            request = requests.request_of(entry) if entry.index <= facts.consistent_index else requests.UNDECODABLE
            later_puts.update(put.key for put in _later_puts(request))
            for put in requests.puts_of(request):
                if put.ignore_value or put.ignore_lease:
                    partial_puts.add(put.key)
                puts.add(hash((put.key, put.value, put.lease)))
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
            if kv.key not in partial_puts and hash((kv.key, kv.value, kv.lease)) not in puts:
                return False
            if sub and kv.key not in later_puts:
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


@dataclass
class _WalWrites:
    """A summary of the writes in a WAL, which may have a gap between its first entries (prefix) and its last (suffix).

    - ``puts``: a map from each put's hash to its entry index. The index is 0 for a put that is repeated or outside the
      suffix.
    - ``deleted``: a filter for the keys that may have been deleted.
    - ``deletes``: each delete or lease revocation, with its entry index.
    - ``delete_indexes``: the entry indexes in ``deletes``.
    - ``partial_puts``: the keys that were put with ``ignore_value`` or ``ignore_lease``.
    - ``later_puts``: the keys that may have been put after another write in the same entry.

    The ``*_min`` and ``*_max`` fields bound the number of revisions that the prefix and the suffix created.
    """

    puts: Dict[int, int]
    deleted: KeyFilter
    deletes: List[Tuple[int, Union[requests.DeleteRange, requests.Revoke]]]
    delete_indexes: List[int]
    partial_puts: Set[bytes]
    later_puts: Set[bytes]
    prefix_min: int
    suffix_min: int
    prefix_max: int
    suffix_max: int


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


def _summarize_writes(
    facts: DbFacts,
    wal: Optional[Log],
    peer_entries: Sequence[Entry],
    prefix_end: int,
    suffix_start: int,
    replayed: Optional[int],
) -> _WalWrites:
    puts: Dict[int, int] = {}
    partial_puts: Set[bytes] = set()
    later_puts: Set[bytes] = set()
    deletes: List[Tuple[int, Union[requests.DeleteRange, requests.Revoke]]] = []
    writes: Dict[int, bool] = {}  # index of each entry that may write -> whether it must write
    may_reject = bool(facts.alarms) or facts.auth_enabled
    for entry in chain(peer_entries, waldir.entries_of(wal) if wal is not None else ()):
        request = requests.request_of(entry)
        may_reject = may_reject or requests.may_reject_writes(request)
        deletes += [(entry.index, delete) for delete in requests.deletes_of(request)]
        later_puts.update(put.key for put in _later_puts(request))
        for put in requests.puts_of(request):
            if put.ignore_value or put.ignore_lease:
                partial_puts.add(put.key)
            put_hash = hash((put.key, put.value, put.lease))
            recent = suffix_start <= entry.index <= facts.consistent_index
            puts[put_hash] = entry.index if recent and puts.get(put_hash, entry.index) == entry.index else 0
        if entry.index <= facts.consistent_index and simulate.possible_writes([entry]):
            writes[entry.index] = simulate.has_only_plain_puts([entry])
    deletes.sort(key=itemgetter(0))
    prefix = [must_write for index, must_write in writes.items() if index <= prefix_end]
    suffix = [must_write for index, must_write in writes.items() if index >= suffix_start]
    return _WalWrites(
        puts=puts,
        deleted=_deleted_keys(delete for _, delete in deletes),
        deletes=deletes,
        delete_indexes=[index for index, _ in deletes],
        partial_puts=partial_puts,
        later_puts=later_puts,
        prefix_min=replayed if replayed is not None else 0 if may_reject else sum(prefix),
        suffix_min=0 if may_reject else sum(suffix),
        prefix_max=replayed if replayed is not None else len(prefix),
        suffix_max=len(suffix),
    )


def _deleted_keys(deletes: Iterable[Union[requests.DeleteRange, requests.Revoke]]) -> KeyFilter:
    """Return a filter that matches the keys targeted by the given delete requests and lease revocations."""
    wanted = KeyFilter()
    ranges = set()
    for delete in deletes:
        if isinstance(delete, requests.Revoke):
            wanted.leases.add(delete.lease)
        elif delete.end:
            ranges.add((delete.key, delete.end))
        else:
            wanted.keys.add(delete.key)
    return KeyFilter(wanted.keys, tuple(ranges), wanted.leases)


def _later_puts(request: Union[requests.Request, requests.Op]) -> Iterator[requests.Put]:
    """Yield the puts that may follow another write of the same request, and so have a sub revision above 0."""
    for branch in (request.success, request.failure) if isinstance(request, requests.Txn) else ():
        writes = [operation for operation in branch if not isinstance(operation, requests.Range)]
        for position, operation in enumerate(writes):
            yield from requests.puts_of(operation) if position else _later_puts(operation)


def records_newest_first(facts: DbFacts) -> Iterator[Tuple[int, int, bool, KeyValue]]:
    """Yield (main revision, sub revision, is tombstone, record) for each change in a db, newest first.

    Raises EtcdFileError if the db has changed since ``facts`` was read.
    """
    with bbolt.Bolt(facts.path) as bolt:
        bucket = bolt.bucket(b"key")
        if bucket is None or bolt.meta.txid != facts.txid:
            raise EtcdFileError(facts.path, "the db has changed since it was first read", "changed")
        for item in bolt.backwards(bucket):
            main, sub, tombstone = dbfile.parse_revision(item.key)
            if item.value:  # skip the empty marker record from --bump-revision
                yield main, sub, tombstone, messages.decode_key_value(item.value)


def _check_records(facts: DbFacts, written: _WalWrites, gap_start: int, gap_end: int, max_revision: int) -> Provenance:
    """Check each record against the previous version of its key, and against the WAL's writes.

    The WAL check skips revisions in the range (``gap_start``, ``gap_end``] and those after ``max_revision``.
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
        if deleted_at and not tombstone and kv.lease not in written.deleted.leases:
            why = why or f"revision {deleted_at} in the db is a delete that matches no WAL entry"
        if gap_start < main <= gap_end or main > max_revision:
            pending_deletes.clear()
            continue
        if tombstone:
            pending_deletes.append((main, kv.key))
            if not written.deleted.matches(kv.key, 0):
                by_lease[kv.key] = main
            continue
        # A put with ignore_value repeats the previous value, so such a key cannot be traced to one entry.
        entry_index = 0 if kv.key in written.partial_puts else written.puts.get(hash((kv.key, kv.value, kv.lease)), 0)
        if 0 < entry_index <= until:
            bad_revision = _first_unmatched_delete(written, entry_index, until, pending_deletes)
            why = why or (
                (
                    f"revision {bad_revision} in the db is a delete that matches no WAL entry at that point in "
                    "the history"
                )
                if bad_revision
                else ""
            )
            pending_deletes, until = [], entry_index
        records += 1
        if kv.key not in written.partial_puts and hash((kv.key, kv.value, kv.lease)) not in written.puts:
            unmatched += 1
            why = why or f"revision {main} in the db is a write that matches no WAL entry"
        elif sub and kv.key not in written.later_puts:
            why = (
                why
                or f"a write at revision {main} has sub revision {sub} in the db, but the WAL implies sub revision 0"
            )
    for version in newer.values():
        if version.revision > facts.compact_revision and not _follows(version, None):
            why = why or f"revision {version.revision} in the db changes a key that was never created"
    return Provenance(records, unmatched, why, gap_start >= facts.revision, facts.revision - max_revision)


def _first_unmatched_delete(written: _WalWrites, first: int, last: int, deletes: Sequence[Tuple[int, bytes]]) -> int:
    """Return the revision of the first deletion that the WAL cannot account for, or 0 if there is none.

    Only entries ``first`` to ``last`` are considered.
    """
    if not deletes:
        return 0
    window = slice(bisect_left(written.delete_indexes, first), bisect_right(written.delete_indexes, last))
    wanted = _deleted_keys(delete for _, delete in written.deletes[window])
    return next((main for main, key in deletes if not wanted.leases and not wanted.matches(key, 0)), 0)


def _suffix_base_revision(facts: DbFacts, written: _WalWrites) -> int:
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
        index = written.puts.get(hash((kv.key, kv.value, kv.lease)), 0)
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
