"""Align a db with a WAL by finding the entries that wrote the db's latest records.

Unlike WAL entries, bbolt's data pages have no checksums, so a db's consistent index can be silently wrong. To confirm
the index, the db's latest revisions are matched in order against the entries up to that index. If the db lacks a write
that one of those entries must have made, the whole WAL is searched for the entry at which the db's data ends.
"""

import contextlib
from dataclasses import dataclass
from functools import partial
from typing import Callable, Dict, FrozenSet, Iterable, Iterator, List, Optional, Sequence, Tuple

from requorum.etcdfiles import messages
from requorum.etcdfiles.bolt import bbolt
from requorum.etcdfiles.bolt.bbolt import BadPage
from requorum.etcdfiles.faults import EtcdFileError
from requorum.etcdfiles.messages import Entry
from requorum.etcdfiles.mvcc import dbfile
from requorum.etcdfiles.mvcc.dbfile import DbFacts
from requorum.etcdfiles.protowire import WireError
from requorum.etcdfiles.replay import requests, simulate
from requorum.etcdfiles.wal import waldir
from requorum.etcdfiles.wal.waldir import Log

RECORDS, START, BEYOND, MOVED, UNCLEAR, REFUTED = "records", "start", "beyond", "moved", "unclear", "refuted"
FIRST_REVISION = 2
"""The revision of the first write to an empty store."""
CONCLUSIVE_MATCHES = 16
"""The number of a db's revisions that must match WAL entries, in order, to conclude that the db applied those entries."""
MIN_MATCHES = 3
"""The minimum number of revisions for a meaningful match between a db and a WAL. Fewer could match by chance."""
MAX_REVISIONS = 4096
"""The maximum number of revisions to examine if the WAL ends before the db's consistent index."""
MAX_CANDIDATES = 16
"""The maximum number of WAL positions at which to try matching the db's latest revisions."""

Write = FrozenSet[Tuple[bool, bytes, bytes]]
"""The changes in one revision, each as (is delete, key, value)."""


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
class _Record:
    """A revision and its changes. ``write`` is None if compaction has removed them."""

    revision: int
    write: Optional[Write]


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
    """
    first = max(wal.begin, last - MAX_REVISIONS) + 1
    entries = {entry.index: entry for entry in wal.read_all() if first <= entry.index <= last}
    records = _latest_revisions(facts, last - first + 1)
    if not records:
        return False
    matcher = _Matcher(records, entries, wal.begin, may_reject=_may_reject_writes(facts, wal))
    candidates = {0: (0, 0, 0)}
    while last in entries:
        candidates = matcher.step(entries[last], candidates)
        last -= 1
    used = max(candidates, default=0)
    distinct = {record.write for record in records[:used] if record.write}
    return len(distinct) >= MIN_MATCHES and facts.revision - min(candidates) >= FIRST_REVISION


def align_with_entries(facts: DbFacts, entries: Sequence[Entry], *, begins_empty: bool) -> Optional[WalAlignment]:
    """Find the entry that wrote a db's latest revision, searching the last entries of another member's WAL.

    ``entries`` must be consecutive and on the db's timeline, but need not start at index 1. Set ``begins_empty`` if the
    cluster started with an empty store, which limits the revision after entry N to N + 1.
    """
    by_index = {entry.index: entry for entry in entries}
    if not by_index:
        return None
    return _align(facts, _Entries(max(by_index), by_index, 0, begins_empty, lambda: iter(entries), lambda _: by_index))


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
    if not records or any(record.write is not None and (False, b"", b"") in record.write for record in records[:1]):
        return None  # no entry wrote the marker record from --bump-revision
    match = _Matcher(records, wal.near, wal.begin).match_from(min(index, last), missing)
    if not missing and not match.contradiction and _too_few_entries(wal, facts.revision, index):
        match = _Match(
            contradiction=f"the db cannot have reached revision {facts.revision} with only {index} WAL entries"
        )
    elif match.contradiction and _may_reject_writes(facts, wal):
        match = _Matcher(records, wal.near, wal.begin, may_reject=True).match_from(min(index, last), missing)
    if match.contradiction:
        indexes = _search(wal, records)
        if not indexes:
            return WalAlignment(REFUTED, 0, why=match.contradiction)
        return WalAlignment(MOVED if len(indexes) == 1 else UNCLEAR, indexes[0], why=match.contradiction)
    if not match.matched:
        # The consistent index allows every examined revision to be newer than the WAL, but does not prove it. Clients
        # can repeat the same writes, so only a WAL that starts at the first entry can settle this.
        indexes = _search(wal, records) if missing and wal.begins_empty else []
        if not indexes:
            return None
        why = f"the db's latest revisions were written no later than entry {last}, the last entry in the WAL"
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


def _too_few_entries(wal: _Entries, revision: int, index: int) -> bool:
    """Return whether ``revision`` is too high to result from applying ``index`` entries to an empty store.

    Return False unless the WAL begins with an empty store.
    """
    return revision > 1 + index and wal.begins_empty


def _may_reject_writes(facts: DbFacts, wal: _Entries) -> bool:
    """Return whether an alarm or authentication may have made etcd reject writes in the WAL."""
    if facts.alarms or facts.auth_enabled:
        return True
    for entry in wal.near.values():
        with contextlib.suppress(WireError):
            if requests.may_reject_writes(requests.request_of(entry)):
                return True
    return False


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


def _latest_revisions(facts: DbFacts, count: int) -> List[_Record]:
    """Return up to ``count`` of the db's latest revisions, newest first, with placeholders for compacted ones."""
    records: List[_Record] = []
    current: List[Tuple[bool, bytes, bytes]] = []
    main = 0
    with bbolt.Bolt(facts.path) as bolt:
        if bolt.meta.txid != facts.txid:
            return records  # etcd has written since, so the records no longer match the consistent index
        bucket = bolt.bucket(b"key")
        if bucket is None:
            return records
        for item in bolt.backwards(bucket):
            revision, _, tombstone = dbfile.parse_revision(item.key)
            if main and revision != main:
                records.append(_Record(main, frozenset(current)))
                for compacted in range(main - 1, max(revision, main - count), -1):
                    records.append(_Record(compacted, None))
                current = []
                if len(records) >= count:
                    return _discard_if_stale(bolt, facts, records[:count])
            main = revision
            kv = messages.decode_key_value(item.value)
            current.append((tombstone, kv.key, b"" if tombstone else kv.value))
        if current:
            # Compaction may have removed some of the oldest revision's records.
            records.append(_Record(main, frozenset(current) if main > facts.compact_revision else None))
        return _discard_if_stale(bolt, facts, records[:count])


def _discard_if_stale(bolt: bbolt.Bolt, facts: DbFacts, records: List[_Record]) -> List[_Record]:
    """Return the db records that were just read, or an empty list if a running etcd may have overwritten their pages.

    bbolt can reuse those pages once it has committed two or more transactions since ``facts`` was read.
    """
    bolt.reload()
    return records if bolt.meta.txid < facts.txid + 2 else []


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


class _Matcher:
    """A matcher that pairs a db's revisions with WAL entries, newest first.

    A conditional transaction or a range delete does not always create a revision, so all possible pairings are tracked
    at once. ``may_reject`` means that etcd may have rejected any write, even an unconditional put.
    """

    def __init__(
        self, records: List[_Record], entries: Dict[int, Entry], begin: int, *, may_reject: bool = False
    ) -> None:
        self.records, self.entries, self.begin = records, entries, begin
        self.may_reject = may_reject
        self.exact = False

    def match_from(self, top: int, missing: int) -> _Match:
        """Match the db's revisions with WAL entries, working backward from index ``top``.

        Up to ``missing`` of the latest revisions may be skipped, because they may come from entries that the WAL lacks.
        """
        total = len(self.records)
        # With an unknown starting revision, chance matches are likely, so count only exact matches of keys and values.
        self.exact = missing > 0
        # Revisions consumed -> (entry of the first match, revisions matched, revisions newer than the WAL).
        candidates: Dict[int, Tuple[int, int, int]] = {used: (0, 0, used) for used in range(min(missing, total) + 1)}
        index = top
        while index > self.begin:
            entry = self.entries.get(index)
            if entry is None:
                break
            remaining = self.step(entry, candidates)
            if not remaining:
                return _Match(contradiction=self.describe_mismatch(index, candidates))
            candidates = remaining
            done = [
                candidate
                for used, candidate in candidates.items()
                if candidate[1] >= CONCLUSIVE_MATCHES or (used == total and not candidate[2])
            ]
            if done:
                return self.best_match(done)
            index -= 1
        if index == 0 and not any(used == total for used in candidates):
            # The db has more revisions than the WAL and the missing entries after it could have written.
            revision = self.records[0].revision
            return _Match(contradiction=f"the WAL entries up to {top} cannot have produced revision {revision}")
        return self.best_match(
            [
                candidate
                for candidate in candidates.values()
                if candidate[1] and (not missing or candidate[1] >= CONCLUSIVE_MATCHES)
            ]
        )

    def best_match(self, candidates: Iterable[Tuple[int, int, int]]) -> _Match:
        """Return the candidate with the most matched revisions, breaking ties by the fewest skipped revisions."""
        best = max(candidates, key=lambda candidate: (candidate[1], -candidate[2]), default=(0, 0, 0))
        return _Match(anchor=best[0], matched=best[1], skipped=best[2])

    def step(self, entry: Entry, candidates: Dict[int, Tuple[int, int, int]]) -> Dict[int, Tuple[int, int, int]]:
        """Extend each candidate pairing of db revisions and WAL entries with ``entry``, dropping any it rules out."""
        try:
            request = requests.request_of(entry)
        except WireError:
            return candidates
        if not simulate.possible_writes([entry]):
            return candidates
        writes = {frozenset(outcome) for outcome in simulate.possible_changes(request)}
        must_write = not self.may_reject and simulate.has_only_plain_puts([entry])
        remaining: Dict[int, Tuple[int, int, int]] = {}
        for used, candidate in candidates.items():
            if used >= len(self.records):
                if not (must_write and self.records[-1].revision == FIRST_REVISION):
                    remaining.setdefault(used, candidate)
                continue
            record = self.records[used]
            if _could_write(request, writes, record.write):
                counts = record.write in writes if self.exact else record.write is not None
                extended = (candidate[0] or entry.index, candidate[1] + counts, candidate[2])
                if used + 1 not in remaining or remaining[used + 1][1] < extended[1]:
                    remaining[used + 1] = extended
            if not must_write:
                remaining.setdefault(used, candidate)
        return remaining

    def describe_mismatch(self, index: int, candidates: Dict[int, Tuple[int, int, int]]) -> str:
        used = min(min(candidates), len(self.records) - 1)
        return (
            f"the db lacks the write in WAL entry {index}, and has a different write at revision "
            f"{self.records[used].revision}"
        )


def _could_write(request: requests.Request, writes: "set[Write]", write: Optional[Write]) -> bool:
    """Return whether ``request`` could have produced the changes in ``write``."""
    if write is None or write in writes:
        return True
    if isinstance(request, (requests.Put, requests.DeleteRange)):
        return _branch_could_write((request,), write)
    if isinstance(request, requests.Revoke):
        return all(deleted for deleted, _, _ in write)
    if isinstance(request, requests.Txn):
        return _branch_could_write(request.success, write) or _branch_could_write(request.failure, write)
    return False


def _branch_could_write(branch: Sequence[requests.Op], write: Write) -> bool:
    """Return whether the operations of a transaction branch could have produced the changes in ``write``.

    ``write`` must contain every put, with the same value unless the put sets ``ignore_value``. It may lack a delete,
    because deleting a nonexistent key changes nothing.
    """
    if any(isinstance(request, requests.Txn) for request in branch):
        return True
    puts = [request for request in branch if isinstance(request, requests.Put)]
    ranges = [request for request in branch if isinstance(request, requests.DeleteRange)]
    required = {(False, put.key, put.value) for put in puts if not put.ignore_value}
    value_ignored = {put.key for put in puts if put.ignore_value}
    for deleted, key, _value in write - required:
        if not (any(request.covers(key) for request in ranges) if deleted else key in value_ignored):
            return False
    return required <= write and value_ignored <= {key for deleted, key, _ in write if not deleted}


def _search(wal: _Entries, records: List[_Record]) -> List[int]:
    """Search the whole WAL for entries that could have written the db's newest record.

    Return the indexes of the best matches, or an empty list if none matches well enough.
    """
    newest = records[0].write
    if newest is None:
        return []
    indexes = []
    for entry in wal.read_all():
        try:
            request = requests.request_of(entry)
        except WireError:
            continue
        if newest in {frozenset(outcome) for outcome in simulate.possible_changes(request)}:
            indexes.append(entry.index)
    if indexes and _too_few_entries(wal, records[0].revision, min(indexes)):
        indexes = [candidate for candidate in indexes if records[0].revision <= 1 + candidate]
    best = 0
    best_indexes: List[int] = []
    for candidate in sorted(set(indexes), reverse=True)[:MAX_CANDIDATES]:
        try:
            near = wal.read_near(candidate)
        except EtcdFileError:
            return []
        below = {index: entry for index, entry in near.items() if index <= candidate}
        match = _Matcher(records[:CONCLUSIVE_MATCHES], below, wal.begin).match_from(candidate, 0)
        if match.contradiction or match.anchor != candidate or match.matched < best:
            continue
        best_indexes = [candidate] if match.matched > best else [candidate, *best_indexes]
        best = match.matched
    min_matches = min(len([record for record in records[:CONCLUSIVE_MATCHES] if record.write is not None]), MIN_MATCHES)
    return best_indexes if best >= min_matches and best else []
