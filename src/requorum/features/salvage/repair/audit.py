"""Check a db against the WAL entries that it claims to have applied.

A stale root, last leaf or lease page can leave a db that looks sound. A replay from such a db would repeat or skip
entries, and give every later write the wrong revision.

The checks need the WAL to reach the db's consistent index. Finding lacking records also needs the outcome of the
entries to be certain.
"""

from collections.abc import Iterator, Mapping
from dataclasses import replace
from pathlib import Path

from requorum.etcd import messages
from requorum.etcd.replay import requests, simulate
from requorum.etcd.replay.matching import Anchor
from requorum.etcd.replay.writes import WalWrites, fingerprint
from requorum.etcd.wal import waldir
from requorum.features.salvage import ranges
from requorum.features.salvage.model import END, BucketState, Gap, Remains, main_of, revision_key
from requorum.features.salvage.read.remains import DbRemains
from requorum.features.salvage.read.values import differ_by_one_bit
from requorum.features.salvage.repair import bucket_states
from requorum.features.salvage.repair.comparing import compare, is_open_ended, is_put, tracks_raft
from requorum.features.salvage.repair.raft_log import RaftLog, own_wal
from requorum.features.salvage.repair.replaying import replay

_MAX_MINIMUM_TTL = 75
"""etcd raises a TTL to 1.5 times its election timeout, which is at most 50 seconds."""


def has_stale_root(db: DbRemains, path: Path, wals: Mapping[Path, waldir.Log]) -> bool:
    """Return whether the db at ``path`` has records that only entries after its consistent index can have written.

    A WAL outside the db's data dir, as with ``--wal-dir``, is ignored if the db may have been restored.
    """
    if db.file.is_snapshot or not db.consistent_index:
        return False
    # A restored db has a low index too, and its newest surviving records may be those of the WAL before the restore.
    may_be_restored = db.consistent_index < db.revision or is_open_ended(db)
    candidates = [wal for wal_dir, wal in wals.items() if wal_dir == own_wal(path)]
    candidates = candidates or ([] if may_be_restored else [*wals.values()])
    return any(_is_member(db, wal) and _shares_a_later_put(db, wal) and _is_ahead(db, wal) for wal in candidates)


def _is_member(db: Remains, wal: waldir.Log) -> bool:
    """Return whether a WAL has the entry at a db's index, and belongs to its cluster. A restore resets the index."""
    entry = wal.entries.get(db.consistent_index)
    same_term = entry is not None and (entry.term == db.term or not tracks_raft(db))
    return same_term and f"{wal.member_id:x}".encode() in db.buckets["members"]


def _shares_a_later_put(db: Remains, wal: waldir.Log) -> bool:
    later = [entry for index, entry in wal.entries.items() if index > db.consistent_index]
    marks = WalWrites(later, requests.request_or_undecodable).puts
    newest = filter(is_put, db.records(revision_key(max(db.revision - len(later), 0))))
    return any(fingerprint(messages.decode_key_value(record.value)) in marks for record in newest)


def _is_ahead(db: Remains, wal: waldir.Log) -> bool:
    """Return whether the db's puts lead up to its index and continue after it. A repeated put counts as the first."""
    log, index = RaftLog([wal]), db.consistent_index
    marks = (log.writes.mark_of(put) for _, put in log.puts_in(db))
    firsts = [log.writes.puts.first(mark) for mark in marks if mark is not None and mark in log.writes.puts]
    applied = [first for first in firsts if first <= index]
    return bool(applied) and firsts[-1] > index and log.has_all(applied[-1], index)


def mark_stale_parts(db: DbRemains, wal: RaftLog) -> None:
    """Put a db's end or its leases in doubt if the log contradicts them."""
    if lacking := first_lacking(db, wal):
        db.open_gap(Gap(lacking, END))
    if has_stale_leases(db, wal):
        db.set_state("lease", BucketState.STALE)


def first_lacking(db: DbRemains, wal: RaftLog) -> bytes | None:
    """Return the key from which a db lacks records that its applied entries wrote, or None if the log proves none."""
    if is_open_ended(db) or not db.consistent_index:
        return None
    last, anchors = db.last_key, wal.anchors(db)
    # A transaction can continue in the next leaf.
    may_continue = bool(anchors) and anchors[-1].revision == db.revision and _has_several_writes(wal, anchors[-1])
    for start in anchors[-2:] if may_continue else anchors[-1:]:
        entries = list(wal.between(start.entry, db.consistent_index))
        if start.revision < db.compact_revision or not simulate.possible_writes(entries):
            continue
        replayed = replay(db, start, db.consistent_index, wal, db)
        shared = [record for record in replayed.written if record.key[:17] <= last]
        beyond = replayed.written[len(shared) :]
        if beyond and main_of(beyond[0].key) <= replayed.certain.revision:
            if compare(db, replace(replayed, written=shared), start.revision).forked:
                return None
            return ranges.after(last) if may_continue and start is anchors[-1] else beyond[0].key[:17]
    return None


def _has_several_writes(wal: RaftLog, anchor: Anchor) -> bool:
    return len([*requests.writes_of(requests.request_or_undecodable(wal.entries[anchor.entry]))]) > 1


def has_stale_leases(db: Remains, wal: RaftLog) -> bool:
    """Return whether a db's leases contradict the last grant or revocation that it has applied to each."""
    if db.consistent_index not in wal.entries or not db.states["lease"].exact or (wal.end_lost and not tracks_raft(db)):
        return False
    for key, event in _last_lease_events(db, wal):
        stored = db.buckets["lease"].get(key)
        if isinstance(event, requests.Revoke):
            wrong = stored is not None
        else:
            granted = bucket_states.with_lease_events({}, [event]).get(key)
            altered = stored and granted and event.ttl > _MAX_MINIMUM_TTL and differ_by_one_bit(stored, granted)
            wrong = bool(altered or (granted and not stored))
        if wrong:
            return True
    return False


def _last_lease_events(db: Remains, wal: RaftLog) -> Iterator[tuple[bytes, requests.Grant | requests.Revoke]]:
    """Yield each lease's key and last applied event, unless etcd may have rejected that event."""
    index, seen = db.consistent_index, set[int]()
    since = wal.last_unreadable(index)
    under_auth = db.buckets["auth"].get(b"authEnabled") == b"\x01" or not db.states["auth"].exact
    under_alarm = bool(db.buckets["alarm"]) or not db.states["alarm"].exact
    for at, event in reversed(wal.events.items()):
        if at <= since:
            return
        if at > index and tracks_raft(db):  # etcd 3.4 may have applied a later entry without saving the index
            continue
        if event == requests.AUTH:  # while authentication is on, only root can change it
            under_auth = not wal.is_anonymous(at) or (under_auth and not wal.may_enable_auth(at))
        under_alarm |= isinstance(event, requests.AlarmChange)
        if isinstance(event, requests.Grant | requests.Revoke) and event.lease not in seen:
            seen.add(event.lease)
            if at <= index and not under_alarm and not (under_auth and isinstance(event, requests.Revoke)):
                yield bucket_states.lease_key(event.lease), event
