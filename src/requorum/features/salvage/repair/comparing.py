"""Determine how far two sets of records belong to one timeline.

A restore reuses revisions, and timelines never rejoin. An identical put therefore proves the history before it, unless
an earlier record contradicts that.
"""

import heapq
from dataclasses import dataclass, field
from itertools import groupby, pairwise

from requorum.features.salvage import ranges
from requorum.features.salvage.model import END, Record, Remains, main_of, revision_key
from requorum.features.salvage.read import leaves
from requorum.features.salvage.read.values import differ_by_one_bit

_MIN_DAMAGED_RUN = 256
MIN_DISTINCTIVE_BYTES = 32
_MATCHES_PER_DISPUTE = 3
_MAX_ADJACENT_DISPUTES = 3


@dataclass
class Agreement:
    """The result of comparing a db with another set of records."""

    revision: int = 0
    """The revision of the last identical put before any fork."""
    forked: bool = False
    contained: bool = False
    """Whether the other set has the db's last put, and there is no fork."""
    disputed: list[Record] = field(default_factory=list)
    """The other set's records that differ from the db's as disk damage would make them."""
    renumbered: list[bytes] = field(default_factory=list)
    """The db's revision keys whose record the other set has under another sub-revision."""


def name_of(record: Record) -> bytes:
    """Return the etcd key of a record, or nothing for the marker of a revision bump."""
    fields = leaves.parse(record.value, record.key, 0)
    return fields[0] if fields else b""


def is_put(record: Record) -> bool:
    """Return whether a record is neither a deletion nor the marker of a revision bump."""
    return len(record.key) == 17 and bool(record.value)


def is_open_ended(db: Remains) -> bool:
    """Return whether a db's newest records may be lost."""
    return bool(db.gaps) and db.gaps[-1].high == END


def is_same_state(db: Remains, other: Remains) -> bool:
    """Return whether two dbs with a common history are at the same entry of the same cluster."""
    same_members = db.buckets["members"].keys() == other.buckets["members"].keys() or not db.states["members"].exact
    same_revision = db.revision == other.revision or is_open_ended(db if db.revision < other.revision else other)
    same_entry = 0 < db.consistent_index == other.consistent_index and db.term == other.term
    return same_members and same_revision and same_entry


def tracks_raft(db: Remains) -> bool:
    """Return whether a db's term and index are current.

    etcd 3.4 never updates the term, which a restore sets to 1, and may change leases or users without saving the index.
    """
    return db.term > 1 and not db.buckets["cluster"].get(b"clusterVersion", b"").startswith(b"3.4.")


def looks_altered(ours: Record, theirs: Record) -> bool:
    """Return whether two records differ by only a bit, a byte, or overwritten sectors of the value."""
    if ours.key != theirs.key or len(ours.value) != len(theirs.value):
        return False
    if differ_by_one_bit(ours.value, theirs.value):
        return True
    difference = int.from_bytes(ours.value) ^ int.from_bytes(theirs.value)
    fields = leaves.parse(ours.value, ours.key, 0)
    if not fields or fields != leaves.parse(theirs.value, theirs.key, 0):
        return False
    run, size = difference.to_bytes(len(ours.value), "big").strip(b"\0"), fields[5] - fields[4]
    if len(run) == 1:
        return size >= MIN_DISTINCTIVE_BYTES
    return _MIN_DAMAGED_RUN <= len(run) <= size - MIN_DISTINCTIVE_BYTES and run.count(0) * 4 < len(run)


def compare(db: Remains, other: Remains, after: int = 0) -> Agreement:
    """Compare the records above revision ``after``."""
    result, low, matches = Agreement(), revision_key(after + 1), 0
    merged = heapq.merge(
        ((record.key[:17], 0, record) for record in db.records(low)),
        ((record.key[:17], 1, record) for record in other.records(low)),
    )
    for key, group in groupby(merged, key=lambda item: item[0]):
        (_, side, record), *rest = group
        if not rest:
            result.forked = _must_hold(db if side else other, key)
            if not side and (result.forked or key[9:] != bytes(8)) and _is_renumbered(record, other):
                result.renumbered.append(record.key)
                # An input that has the original would replace an orphan, and skip the original as superseded.
                result.forked = ranges.contains(db.gaps, key)
        elif record != (theirs := rest[0][2]):
            result.disputed.append(theirs)
            too_many = (len(result.disputed) - 1) * _MATCHES_PER_DISPUTE > matches
            result.forked = too_many or not looks_altered(record, theirs)
        elif is_put(record):
            result.revision, matches = main_of(key), matches + 1
        if result.forked:
            # Once a fork is certain, any earlier difference may be its start.
            fork = main_of(result.disputed[0].key if result.disputed else key)
            shared = result.revision if result.revision < fork else _last_shared(db, other, fork)
            disputed = _isolated_differences(db, other, fork)
            return Agreement(shared, forked=True, disputed=disputed, renumbered=result.renumbered)
        if not side and is_put(record):
            result.contained = result.revision == main_of(key)
    return result


def _is_renumbered(record: Record, other: Remains) -> bool:
    """Return whether ``other`` has a put under a sub-revision that differs by one bit."""
    main = main_of(record.key)
    twins = other.records(revision_key(main), revision_key(main + 1)) if is_put(record) else ()
    return any(value == record.value and differ_by_one_bit(key, record.key) for key, value in twins)


def _isolated_differences(db: Remains, other: Remains, fork: int) -> list[Record]:
    """Return the other set's records, from an apparent fork on, that damage explains better than a restore does."""
    found: list[Record] = []
    pending: list[Record] = []
    low = revision_key(fork)
    for ours, theirs in pairwise(heapq.merge(db.records(low), other.records(low), key=lambda record: record.key)):
        fields = leaves.parse(ours.value, ours.key, 0) if ours.key == theirs.key else None
        if not fields or fields[5] - fields[4] < MIN_DISTINCTIVE_BYTES:
            continue
        if ours == theirs:  # timelines never rejoin
            found += pending
            pending = []
        elif len(ours.value) != len(theirs.value) or len(pending) == _MAX_ADJACENT_DISPUTES:
            break
        else:
            (found if not pending and differ_by_one_bit(ours.value, theirs.value) else pending).append(theirs)
    return found


def _last_shared(db: Remains, other: Remains, before: int) -> int:
    high, last, previous = revision_key(before), 0, None
    for record in heapq.merge(db.records(high=high), other.records(high=high)):
        if record == previous and is_put(record):
            last = main_of(record.key)
        previous = record
    return last


def _must_hold(db: Remains, key: bytes) -> bool:
    uncompacted = db.states["meta"].exact and db.compact_revision < main_of(key) <= db.revision
    return uncompacted and not ranges.contains(db.gaps, key)
