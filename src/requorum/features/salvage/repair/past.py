"""Use WAL entries that no replay reaches, because the state before them is compacted or lost.

They yield records and revisions by deduction. They also have checksums, so the db's values are checked against them.
"""

from bisect import bisect_left
from collections.abc import Iterator, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import replace
from itertools import takewhile
from pathlib import Path

from requorum.etcd import spans
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.messages import KeyValue, encode_key_value
from requorum.etcd.replay import changes, requests
from requorum.etcd.replay.matching import Anchor
from requorum.etcd.replay.past import versions
from requorum.etcd.replay.requests import Put
from requorum.etcd.replay.writes import fingerprint
from requorum.features.salvage import ranges
from requorum.features.salvage.model import END, START, Gap, Record, Remains, revision_key
from requorum.features.salvage.read.values import differ_by_one_bit
from requorum.features.salvage.repair.comparing import MIN_DISTINCTIVE_BYTES, looks_altered
from requorum.features.salvage.repair.raft_log import RaftLog
from requorum.features.salvage.repair.replaying import Replayed


def deduce(db: Remains, path: Path, wal: RaftLog) -> tuple[Replayed, list[Record]]:
    """Return the records in the gaps of the db at ``path`` of which every field is known. Raises EtcdFileError.

    Also return the last put of each key of which only the version and the creation revision are estimates.
    """
    found = changes.reconstruct(str(path), str(wal.dirs[0]), committed=db.consistent_index)
    compact, readable = (
        db.compact_revision,
        range(wal.last_unreadable(db.consistent_index) + 1, db.consistent_index + 1),
    )
    unknown = ranges.subtract([Gap(START, END)], [_revisions(*span) for span in found.known])
    records, uncounted = [], []
    for history in found.versions.values():
        for change, later in zip(history, [*history[1:], None], strict=True):
            place = _revisions(change.revision, change.revision)
            if not ranges.overlapping(db.gaps, place.low, place.high) or (later and later.revision <= compact):
                continue
            survived = (
                change.deleted
                or change.revision >= compact
                or spans.covers(found.known, change.revision, compact)
                or (later and later.previous == change.revision)
            )
            if survived and change.whole and change.origin == versions.WAL:
                records.append(Record(*change.record()))
            elif change.origin != versions.DB or ranges.contains(
                db.gaps, revision_key(change.revision, change.sub or 0)
            ):
                unknown.append(place)
                is_last_put = not (later or change.deleted) and change.origin == versions.WAL
                if is_last_put and _was_not_deleted(change, found.indexes.get(change.revision, 0), readable, wal):
                    uncounted.append(_recounted(change, history))
    exact = Replayed(written=sorted(records), compact_revision=compact, gaps=ranges.union(unknown), buckets=db.buckets)
    return exact, uncounted


def last_puts(db: Remains, path: Path, wal: RaftLog, revision: int, index: int) -> list[Record]:
    """Return each key's last put up to ``revision``, which entry ``index`` wrote, if only the WAL has it.

    This needs neither the db's consistent index nor its compact revision, and closes no gap. Raises EtcdFileError.
    """
    found = changes.reconstruct(str(path), str(wal.dirs[0]), committed=index)
    last = index if revision == db.revision else max(wal.entries)  # otherwise any later entry may have been applied
    readable, puts = range(wal.last_unreadable(last) + 1, last + 1), []
    for changed in found.versions.values():
        history = [change for change in changed if change.revision <= db.revision]
        for put in history[-1:]:
            is_lost = put.origin == versions.WAL and not put.deleted and put.revision <= revision
            if is_lost and _was_not_deleted(put, found.indexes.get(put.revision, 0), readable, wal):
                puts.append(_recounted(put, history))
    return puts


def later_revisions(db: Remains, path: Path, wal: RaftLog) -> dict[int, int]:
    """Return the revisions that the entries after the db at ``path`` are deduced to have written, by entry index."""
    try:
        found = changes.reconstruct(str(path), str(wal.dirs[0]), committed=db.consistent_index)
    except EtcdFileError:
        return {}
    return {index: revision for revision, index in found.indexes.items() if index > db.consistent_index}


def _was_not_deleted(put: versions.Change, index: int, readable: range, wal: RaftLog) -> bool:
    """Return whether no entry that the db applied after ``index`` can have deleted the key that ``put`` wrote."""
    if put.sub is None or put.lease is None or index not in readable:
        return False
    return not wal.writes.may_delete(put.key, put.lease, index + 1, readable[-1])


def _recounted(put: versions.Change, history: Sequence[versions.Change]) -> Record:
    """Return a put's record, with what is not known counted from the key's surviving versions."""
    life = [*takewhile(lambda change: not change.deleted, reversed(history))]
    created = next((change.create_revision for change in life if change.create_revision), life[-1].revision)
    version = put.version or (life[-1].version or 1 + (created < life[-1].revision)) + len(life) - 1
    return Record(*put._replace(create_revision=created, version=version).record())


def _revisions(first: int, last: int) -> Gap:
    return Gap(revision_key(first), revision_key(last + 1))


def check_originals(db: Remains, wal: RaftLog, suspects: AbstractSet[bytes]) -> Iterator[tuple[bytes, Record | None]]:
    """Yield the key and the original of each put that is altered, and of each confirmed one among ``suspects``.

    The original is None unless exactly one entry can have written the record.
    """
    anchors = [*wal.anchors(db), Anchor(db.revision, db.consistent_index or wal.last)]
    unmatched, unplaced = set(wal.writes.puts), set()
    for key, stored in wal.puts_in(db):
        if (mark := fingerprint(stored)) in wal.writes.puts:
            unmatched.discard(mark)
            if key in suspects and len(anchors) > 2:
                yield key, Record(key, encode_key_value(stored))
            continue
        first, last = _entries_of(stored.mod_revision, anchors)
        if first > last or not wal.has_all(first - 1, last):
            unplaced.add(key)
            continue
        puts = [
            put
            for entry in wal.between(first - 1, last)
            for put in requests.puts_of(requests.request_or_undecodable(entry))
        ]
        if any(put.key == stored.key and (put.ignore_value or put.ignore_lease) for put in puts):
            continue
        candidates = {
            Record(key, _encode_as(stored, put))
            for put in puts
            if (len(put.key), len(put.value)) == (len(stored.key), len(stored.value))
            and (put.key == stored.key or put.value == stored.value)
        }
        if len(candidates) > 1:
            candidates = {
                record for record in candidates if looks_altered(Record(key, encode_key_value(stored)), record)
            }
        yield key, candidates.pop() if len(candidates) == 1 else None
    if unplaced and unmatched:
        yield from ((key, None) for key in _near_misses(db, wal, unplaced, unmatched))


def _entries_of(revision: int, anchors: list[Anchor]) -> tuple[int, int]:
    """Return the first and last entry that can have written a revision, or an empty range if they are unknown."""
    position = bisect_left(anchors, (revision,))
    if len(anchors) > 2:
        if position < len(anchors) - 1 and anchors[position].revision == revision:
            return anchors[position].entry, anchors[position].entry
        if position:  # an entry adds at most one revision
            first, last = (near.entry + revision - near.revision for near in anchors[position - 1 : position + 1])
            return first, last
    return 1, 0


def _near_misses(db: Remains, wal: RaftLog, keys: set[bytes], marks: set[int]) -> Iterator[bytes]:
    """Yield the ``keys`` whose record is one bit away from an applied put with a fingerprint in ``marks``."""
    similar: dict[bytes, list[Put]] = {}
    for index in {wal.writes.puts.first(mark) for mark in marks}:
        for put in (
            requests.puts_of(requests.request_or_undecodable(wal.entries[index]))
            if index <= (db.consistent_index or wal.last)
            else ()
        ):
            if len(put.value) >= MIN_DISTINCTIVE_BYTES and fingerprint(put) in marks:
                similar.setdefault(put.key, []).append(put)
                similar.setdefault(put.value, []).append(put)
    for key, stored in wal.puts_in(db):
        if key in keys:
            # A value that several puts share identifies none of them.
            same_value = similar.get(stored.value, [])
            puts = similar.get(stored.key, []) + (same_value if len(same_value) == 1 else [])
            if any(differ_by_one_bit(encode_key_value(stored), _encode_as(stored, put)) for put in puts):
                yield key


def _encode_as(stored: KeyValue, put: Put) -> bytes:
    return encode_key_value(replace(stored, key=put.key, value=put.value, lease=put.lease))
