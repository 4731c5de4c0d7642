"""Align a db with a WAL by finding the entries that wrote the db's latest records.

Unlike WAL entries, bbolt's data pages have no checksums, so a db's consistent index can be silently wrong. To confirm
the index, the db's latest revisions are matched in order against the entries up to that index. If the db lacks a write
that one of those entries must have made, the whole WAL is searched for the entry at which the db's data ends.
"""

import contextlib
from dataclasses import dataclass
from functools import partial
from typing import Callable, Dict, Iterator, List, Optional, Sequence

from requorum.etcd.bolt.bbolt import BadPage
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.messages import Entry
from requorum.etcd.mvcc.dbfile import DbFacts
from requorum.etcd.protowire import WireError
from requorum.etcd.replay import matching, requests
from requorum.etcd.replay.matching import FIRST_REVISION
from requorum.etcd.replay.writes import EntryWrites, Revision
from requorum.etcd.wal import waldir
from requorum.etcd.wal.waldir import Log

RECORDS, START, BEYOND, MOVED, UNCLEAR, REFUTED = "records", "start", "beyond", "moved", "unclear", "refuted"
CONCLUSIVE_MATCHES = 16
"""The number of a db's revisions that must match WAL entries, in order, to conclude that the db applied those entries."""
MIN_MATCHES = 3
"""The minimum number of revisions for a meaningful match between a db and a WAL. Fewer could match by chance."""
MAX_REVISIONS = 4096
"""The maximum number of revisions to examine if the WAL ends before the db's consistent index."""
MAX_CANDIDATES = 16
"""The maximum number of WAL positions at which to try matching the db's latest revisions."""


@dataclass(frozen=True)
class WalAlignment:
    """The position in a WAL at which a db's data ends.

    ``why`` explains why the db's consistent index appears to be wrong, if it does. ``kind`` is one of:

    - ``records``: the entries up to the consistent index wrote the db's latest revisions.
    - ``start``: the WAL starts with a snapshot at exactly the consistent index.
    - ``beyond``: the WAL ends before the consistent index, and the db's last ``extra`` revisions are newer than the
      WAL.
    - ``moved``: the data ends at ``index`` instead of the consistent index.
    - ``unclear``: like ``moved``, but the data could end at several entries, of which ``index`` is the first.
    - ``refuted``: the db's latest revisions contradict the WAL, and no matching position was found.
    """

    kind: str
    index: int
    extra: int = 0
    why: str = ""


@dataclass(frozen=True)
class _Entries:
    """The WAL entries to align a db with.

    - ``last``: the index of the last entry.
    - ``near``: the entries near the db's consistent index, already in memory.
    - ``begin``: the index of the initial snapshot. Entries up to it did not write to the db.
    - ``begins_empty``: whether the store was empty when the WAL started.
    - ``read_all``, ``read_near``: functions that load all entries, or those just below an index.
    """

    last: int
    near: Dict[int, Entry]
    begin: int
    begins_empty: bool
    read_all: Callable[[], Iterator[Entry]]
    read_near: Callable[[int], Dict[int, Entry]]


def align_with_wal(facts: DbFacts, wal: Log) -> Optional[WalAlignment]:
    """Find the WAL entry that wrote a db's latest revision. Return None if the db and WAL cannot be compared.

    ``wal`` must belong to the same member, and include the payloads of the entries just below the db's consistent
    index. The whole WAL is searched only if those entries do not confirm the index.
    """

    def around(index: int) -> Dict[int, Entry]:
        first = index - 4 * CONCLUSIVE_MATCHES
        return waldir.read_log(wal.wal_dir, from_index=max(first, 1), keep_after=max(first, 0)).entries

    begins_empty = waldir.restored_at(wal) == 0
    entries = _Entries(
        wal.last[1], wal.entries, _initial_snapshot_index(wal), begins_empty, partial(waldir.entries_of, wal), around
    )
    aligned = _align(facts, entries)
    if not wal.runs or wal.runs[-1].last <= facts.consistent_index:
        return aligned  # no later entry exists that could have written the db's records
    # An index that is too low goes unrefuted if all writes before it are conditional.
    unconfirmed = aligned is None and _is_comparable(facts) and facts.consistent_index < entries.last
    if unconfirmed or (aligned is not None and aligned.kind == START):
        # Every restore gives a db the same index, so this one may be from a backup that was taken later.
        with contextlib.suppress(BadPage, WireError, EtcdFileError):
            records = _latest_revisions(facts, CONCLUSIVE_MATCHES)
            indexes = _search(entries, records) if records else []
            is_later = len(indexes) == 1 and indexes[0] > facts.consistent_index
            if is_later and (_was_replaced(facts, wal) or _has_all_writes(facts, entries, indexes[0])):
                why = "the db was restored from a later snapshot than the WAL"
                if unconfirmed:
                    why = f"the db's latest revisions were written by the WAL entries up to {indexes[0]}"
                return WalAlignment(MOVED, indexes[0], why=why)
    return aligned


def _is_comparable(facts: DbFacts) -> bool:
    """Return whether a db is undamaged and has the records of its latest revision."""
    return not facts.damage and facts.revision == facts.last_revision >= FIRST_REVISION


def _was_replaced(facts: DbFacts, wal: Log) -> bool:
    """Return whether a db does not list the WAL's member, or is older than a snapshot that the WAL records."""
    return all(member.id != wal.member_id for member in facts.members) or any(
        mark.index > facts.consistent_index for mark in wal.marks
    )


def _has_all_writes(facts: DbFacts, wal: _Entries, last: int) -> bool:
    """Return whether a db ends with the WAL's writes up to entry ``last``, and has older data before them.

    This tells a later backup from the original db, of whose last writes clients may have repeated some.

    At least ``MIN_MATCHES`` of the writes must be distinct. If clients have repeated exactly the original's last
    writes, the two dbs look the same.
    """
    first = max(wal.begin, last - MAX_REVISIONS) + 1
    entries = {entry.index: entry for entry in wal.read_all() if first <= entry.index <= last}
    records = _latest_revisions(facts, last - first + 1)
    if not records:
        return False
    indexes = matching.consecutive(entries, last, wal.begin)
    pairing = matching.pair(records, entries, indexes, may_reject=_may_reject_writes(facts, wal))
    counts = [used for used in range(len(records) + 1) if pairing.reachable >> used & 1]
    distinct = {record.changes for record in records[: counts[-1]] if record.changes}
    return not pairing.lacking and len(distinct) >= MIN_MATCHES and facts.revision - counts[0] >= FIRST_REVISION


def align_with_entries(facts: DbFacts, entries: Sequence[Entry], *, begins_empty: bool) -> Optional[WalAlignment]:
    """Find the entry that wrote a db's latest revision, searching the last entries of another member's WAL.

    ``entries`` must be consecutive and on the db's timeline, but need not start at index 1. Set ``begins_empty`` if the
    cluster started with an empty store, which limits the revision after entry N to N + 1.
    """
    by_index = {entry.index: entry for entry in entries}
    if not by_index:
        return None
    return _align(facts, _Entries(max(by_index), by_index, 0, begins_empty, lambda: iter(entries), lambda _: by_index))


def find_last_write(facts: DbFacts, entries: Sequence[Entry], *, begins_empty: bool) -> int:
    """Return the only one of some consecutive entries that can have written a db's latest revision, or 0.

    The db's consistent index is ignored, because it may be that of another WAL.
    """
    by_index = {entry.index: entry for entry in entries}
    records = _latest_revisions(facts, CONCLUSIVE_MATCHES) if by_index and _is_comparable(facts) else []
    if not records or matching.is_bump(records[0]):
        return 0
    indexes = _search(
        _Entries(max(by_index), by_index, 0, begins_empty, lambda: iter(entries), lambda _: by_index), records
    )
    return indexes[0] if len(indexes) == 1 else 0


def _align(facts: DbFacts, wal: _Entries) -> Optional[WalAlignment]:
    index, last = facts.consistent_index, wal.last
    if not _is_comparable(facts):
        return None
    if wal.begin and index == wal.begin:
        return WalAlignment(START, index)
    missing = max(index - last, 0)
    try:
        records = _latest_revisions(facts, min(CONCLUSIVE_MATCHES + missing, MAX_REVISIONS))
    except (BadPage, WireError, EtcdFileError):
        return None
    if not records or matching.is_bump(records[0]):
        return None
    match = _match(records, wal.near, min(index, last), wal.begin, missing=missing)
    if not missing and not match.contradiction and _too_few_entries(wal, facts.revision, index):
        match = _Match(
            contradiction=f"the db cannot have reached revision {facts.revision} with only {index} WAL entries"
        )
    elif match.contradiction and _may_reject_writes(facts, wal):
        match = _match(records, wal.near, min(index, last), wal.begin, missing=missing, may_reject=True)
    if match.contradiction:
        indexes = _search(wal, records)
        if not indexes:
            return WalAlignment(REFUTED, 0, why=match.contradiction)
        return WalAlignment(MOVED if len(indexes) == 1 else UNCLEAR, indexes[0], why=match.contradiction)
    if not match.matched:
        # The consistent index allows every examined revision to be newer than the WAL, but does not prove it. Clients
        # can repeat the same writes, so a match settles this only if the revisions confirm it too: through a WAL that
        # starts at the first entry, or through a transaction's condition.
        indexes = _search(wal, records) if missing else []
        if not wal.begins_empty:
            indexes = [candidate for candidate in indexes if _has_unrepeatable_write(wal, records, candidate)]
        if not indexes:
            return None
        why = f"the db is not ahead of the WAL: entry {last} or an earlier one wrote its last revision"
        return WalAlignment(MOVED if len(indexes) == 1 else UNCLEAR, indexes[0], why=why)
    if not missing and match.matched < MIN_MATCHES:
        # A short match is weak: conditions and leases make writes uncertain, and all deletes of a key look alike.
        indexes = _search(wal, records)
        if indexes and match.anchor not in indexes:
            why = f"the db's latest revisions were written by the WAL entries up to {indexes[-1]}"
            return WalAlignment(MOVED if len(indexes) == 1 else UNCLEAR, indexes[0], why=why)
    if missing and not match.skipped:
        why = f"the WAL ends at entry {last}, and the db contains no later writes"
        indexes = _search(wal, records) or [match.anchor]
        if _too_few_entries(wal, facts.revision, indexes[-1]):
            return None  # too few entries to reach that revision
        return WalAlignment(MOVED if len(indexes) == 1 else UNCLEAR, indexes[0], why=why)
    if missing:
        return WalAlignment(BEYOND, match.anchor, extra=match.skipped)
    return WalAlignment(RECORDS, match.anchor)


def _has_unrepeatable_write(wal: _Entries, records: List[Revision], last: int) -> bool:
    """Return whether an entry shortly before ``last``, and no later copy of it, wrote one of the db's latest revisions.

    A transaction that expects a key at revision N can succeed only once, and then writes the version after N.
    """
    try:
        near = wal.read_near(last)
    except EtcdFileError:
        return False
    for index in range(last, last - 4 * CONCLUSIVE_MATCHES, -1):
        request = requests.request_or_undecodable(near[index]) if index in near else requests.UNDECODABLE
        guard = requests.guard_of(request)
        expected = requests.expected_revision(guard)
        if guard is None or not expected:
            continue
        versions = [record for record in records if any(key == guard.key for key, _ in record.changes)]
        for version, previous in zip(versions, versions[1:]):
            is_recent = version.number > records[0].number - CONCLUSIVE_MATCHES
            if previous.number == expected and is_recent and EntryWrites(request).names(version):
                return True
    return False


def _too_few_entries(wal: _Entries, revision: int, index: int) -> bool:
    """Return whether ``revision`` is too high to result from applying ``index`` entries to an empty store.

    Return False unless the WAL begins with an empty store.
    """
    return revision > 1 + index and wal.begins_empty


def _may_reject_writes(facts: DbFacts, wal: _Entries) -> bool:
    """Return whether an alarm or authentication may have made etcd reject writes in the WAL."""
    if facts.alarms or facts.auth_enabled:
        return True
    return any(requests.may_reject_writes(requests.request_or_undecodable(entry)) for entry in wal.near.values())


def _initial_snapshot_index(wal: Log) -> int:
    """Return the index of the snapshot that a WAL begins with (sent by a leader or written by a restore), or 0 if none."""
    snapshots = sorted(snapshot.index for snapshot in wal.marks if snapshot.index)
    if not snapshots:
        return 0
    first = wal.runs[0].first if wal.runs else snapshots[0] + 1
    if first > 1:
        return snapshots[0] if first > snapshots[0] else 0
    changes = {entry.index for entry in wal.conf_changes}  # a restore writes only these entries before its snapshot
    return snapshots[0] if all(index in changes for index in range(1, snapshots[0] + 1)) else 0


def _latest_revisions(facts: DbFacts, count: int) -> List[Revision]:
    """Return up to ``count`` of the db's latest revisions, newest first, down to the oldest that has a record."""
    records = matching.latest_revisions(facts, count)
    while records and not records[-1].changes:
        records.pop()
    return records


@dataclass
class _Match:
    """The result of matching a db's revisions with WAL entries.

    - ``anchor``: the index of the entry that wrote the newest matched revision.
    - ``skipped``: the number of revisions that were written after the WAL's last entry.
    - ``contradiction``: why matching failed, or an empty string.
    """

    anchor: int = 0
    matched: int = 0
    skipped: int = 0
    contradiction: str = ""


def _match(
    records: List[Revision],
    entries: Dict[int, Entry],
    top: int,
    begin: int,
    *,
    missing: int = 0,
    may_reject: bool = False,
) -> _Match:
    """Match the db's revisions with the entries from index ``top`` back to the first missing one, or to ``begin``.

    Up to ``missing`` of the latest revisions may be skipped, because they may come from entries that the WAL lacks.
    """
    indexes = matching.consecutive(entries, top, begin)
    pairing = matching.pair(
        records, entries, indexes, may_reject=may_reject, max_ahead=missing, enough=CONCLUSIVE_MATCHES
    )
    if pairing.lacking:
        revision = records[min(*pairing.paths, len(records) - 1)].number
        why = f"the db and the WAL disagree: revision {revision} should be the write in entry {pairing.lacking}, but is not"
        return _Match(contradiction=why)
    paths = matching.conclusive_paths(pairing, len(records), CONCLUSIVE_MATCHES)
    if not paths and (pairing.oldest == 1 or not top) and len(records) not in pairing.paths:
        # The db has more revisions than the WAL and the missing entries after it could have written.
        return _Match(contradiction=f"the WAL entries up to {top} cannot have produced revision {records[0].number}")
    if not paths and not missing:
        paths = [path for path in pairing.paths.values() if path.matched]
    best = max(paths, key=lambda path: path.merit, default=matching.Path())
    return _Match(anchor=best.last_write, matched=best.matched, skipped=best.ahead)


def _search(wal: _Entries, records: List[Revision]) -> List[int]:
    """Search the whole WAL for entries that could have written the db's newest record.

    Return the indexes of the best matches, or an empty list if none matches well enough.
    """
    decoded = ((entry.index, requests.request_or_undecodable(entry)) for entry in wal.read_all())
    indexes = [index for index, request in decoded if EntryWrites(request).names(records[0])]
    if indexes and _too_few_entries(wal, records[0].number, min(indexes)):
        indexes = [candidate for candidate in indexes if records[0].number <= 1 + candidate]
    best = 0
    best_indexes: List[int] = []
    for candidate in sorted(set(indexes), reverse=True)[:MAX_CANDIDATES]:
        try:
            near = wal.read_near(candidate)
        except EtcdFileError:
            return []
        match = _match(records[:CONCLUSIVE_MATCHES], near, candidate, wal.begin)
        if match.contradiction or match.anchor != candidate or match.matched < best:
            continue
        best_indexes = [candidate] if match.matched > best else [candidate, *best_indexes]
        best = match.matched
    min_matches = min(len([record for record in records[:CONCLUSIVE_MATCHES] if record.changes]), MIN_MATCHES)
    return best_indexes if best >= min_matches and best else []
