"""Derive a small bucket at one raft index from a db at another, using the entries between them."""

from collections.abc import Iterator, Mapping

from requorum.etcd import protowire
from requorum.etcd.replay import requests, simulate
from requorum.features.salvage.model import AUTH_BUCKETS, BucketState, Remains
from requorum.features.salvage.read.remains import DbRemains
from requorum.features.salvage.read.values import differ_by_one_bit
from requorum.features.salvage.repair.comparing import tracks_raft
from requorum.features.salvage.repair.raft_log import RaftLog


def fill(db: DbRemains, base: Remains, wal: RaftLog) -> None:
    """Replace the damaged buckets of ``db`` with those that follow from ``base``, a db of the same raft log."""
    index = db.consistent_index
    for name in [name for name, state in db.states.items() if not state.exact and name != "meta"]:
        if (items := at(base, name, index, wal)) is None:
            continue
        is_current = tracks_raft(db) or is_settled(name, index, wal)
        if name == "lease" and may_have_revoked_after(base, index, wal):
            is_current = False
        if is_current or not db.buckets[name]:
            db.set_bucket(name, items, BucketState.FILLED if is_current else BucketState.STALE)


def at(db: Remains, name: str, index: int, wal: RaftLog) -> Mapping[bytes, bytes] | None:
    """Return bucket ``name`` as it was after entry ``index`` of the db's timeline, or None if that is unknown."""
    low, high = sorted((db.consistent_index, index))
    located = db.consistent_index or (db.revision == 1 and not db.gaps)
    if not located or name not in db.states or not db.states[name].exact or not wal.has_all(low, high):
        return None
    events = [event for position, event in wal.events.items() if low < position <= high]
    if low == high or not (name == "meta" or any(_changes(event, name) for event in events)):
        return db.buckets[name]
    # An alarm rejects grants.
    if name != "lease" or index < db.consistent_index or at(db, "alarm", index, wal) != {}:
        return None
    auth = at(db, "auth", index, wal)
    may_deny = auth is None or auth.get(b"authEnabled") == b"\x01"
    if may_deny and any(isinstance(event, requests.Revoke) for event in events):
        return None
    return with_lease_events(db.buckets[name], events)


def disputed(db: Remains, other: Remains) -> Iterator[str]:
    """Yield the buckets that contradict those of a db of the same timeline. Either may be altered or stale.

    They differ in one bit of a lease, user or role, or have other leases at the same entry.
    """
    same_entry = tracks_raft(db) and (db.consistent_index, db.term) == (other.consistent_index, other.term)
    known = db.states["lease"].exact and other.states["lease"].exact
    if (
        same_entry
        and known
        and db.revision == other.revision
        and db.buckets["lease"].keys() != other.buckets["lease"].keys()
    ):
        yield "lease"
    comparable = {
        "lease": True,
        "authUsers": True,
        "authRoles": db.buckets["auth"] == other.buckets["auth"],
        "auth": tracks_raft(db) and db.consistent_index == other.consistent_index,
    }
    for name, wanted in comparable.items():
        pairs = ((value, other.buckets[name].get(key, b"")) for key, value in db.buckets[name].items())
        if wanted and db.states[name].exact and any(differ_by_one_bit(*pair) for pair in pairs):
            yield name


def is_settled(name: str, index: int, wal: RaftLog) -> bool:
    """Return whether the log shows that a bucket lacks no change that a db at entry ``index`` may have had."""
    if wal.end_lost or wal.last < index or not wal.has_all(index, wal.last):
        return False
    return name not in AUTH_BUCKETS or not _changes_after(name, index, wal)  # a replay restores the rest


def awaiting_replay(db: Remains, wal: RaftLog) -> list[str]:
    """Return the filled buckets that a later entry changes. etcd 3.4 may have applied it without saving the index."""
    filled = [name for name, state in db.states.items() if state is BucketState.FILLED and not tracks_raft(db)]
    return [
        name
        for name in filled
        if name not in ("meta", *AUTH_BUCKETS) and _changes_after(name, db.consistent_index, wal)
    ]


def may_have_revoked_after(db: Remains, index: int, wal: RaftLog) -> bool:
    """Return whether an etcd 3.4 db may lack a lease that existed at entry ``index``. A replay would keep its keys."""
    if tracks_raft(db) or db.consistent_index < index:
        return False
    known = set(db.buckets["lease"])
    for position, event in wal.events.items():
        if isinstance(event, requests.Revoke) and position > index and lease_key(event.lease) not in known:
            return True
        if isinstance(event, requests.Grant) and position > index:
            known.add(lease_key(event.lease))
    return False


def _changes_after(name: str, index: int, wal: RaftLog) -> bool:
    return any(_changes(event, name) for position, event in wal.events.items() if position > index)


def _changes(event: requests.Request, name: str) -> bool:
    if event is requests.UNDECODABLE:
        return True
    if name == "lease":
        return isinstance(event, requests.Grant | requests.Revoke)
    if name == "alarm":
        return isinstance(event, requests.AlarmChange)
    return isinstance(event, requests.Other) and (event.kind == "auth" if name in AUTH_BUCKETS else event.membership)


def lease_key(lease: int) -> bytes:
    """Return a lease's key in the ``lease`` bucket."""
    return lease.to_bytes(8, "big", signed=True)


def with_lease_events(leases: Mapping[bytes, bytes], events: list[requests.Request]) -> dict[bytes, bytes]:
    """Return the ``lease`` bucket after the grants and revocations among ``events``."""
    items = dict(leases)
    for event in events:
        if isinstance(event, requests.Revoke):
            items.pop(lease_key(event.lease), None)
        elif isinstance(event, requests.Grant) and event.lease and event.ttl <= simulate.MAX_LEASE_TTL:
            ttl = max(event.ttl, 2)  # the minimum with etcd's default election timeout
            value = protowire.int_field(1, event.lease % (1 << 64)) + protowire.int_field(2, ttl)
            items.setdefault(lease_key(event.lease), value)
    return items


def lease_ids(db: Remains, index: int, wal: RaftLog) -> set[int]:
    """Return the leases that existed after entry ``index``, which is not later than the db."""
    exists = {int.from_bytes(key, "big", signed=True): True for key in db.buckets["lease"]}
    if index != db.consistent_index or not db.states["lease"].exact:
        events = [
            (at, event) for at, event in wal.events.items() if isinstance(event, requests.Grant | requests.Revoke)
        ]
        exists |= {event.lease: isinstance(event, requests.Revoke) for at, event in reversed(events) if at > index}
        exists |= {event.lease: isinstance(event, requests.Grant) for at, event in events if at <= index}
    return {lease for lease, alive in exists.items() if alive}
