"""Write and read the records of a cluster's timelines. They are not encrypted, and are untrusted.

CLUSTER/timelines/TIMELINE.CAUSE.DIGEST.json

A timeline is one raft log. Its name is the cluster ID, with a suffix if an earlier timeline may have had that ID.

Invariant: a record is never replaced or deleted. Its name has a digest of its content, so writers that record the same
event at once leave several records, which readers combine.
"""

import hashlib
import re
import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from typing import Literal, cast, get_args

import msgspec

from requorum.base.serialization.times import format_time, timestamp
from requorum.features.backups.catalog import PARALLEL_READS
from requorum.features.backups.stores.base import (
    Altered,
    Archived,
    Denied,
    Missing,
    Store,
    StoredObject,
    put_retrying,
    take,
)
from requorum.hosts.parallel import parallel_map
from requorum.reports import backup_manifest

SCHEMA = "requorum/Timeline/v1"
DIRECTORY = "timelines"
MAX_EARLIER = 20_000

Cause = Literal["start", "restore", "rebuild", "new-cluster", "wipe", "rollback"]
"""Why a timeline began. "rollback" instead says that it was given up, and that the one before it is current again."""

_KEY = re.compile(
    rf"[\w.-]+/{DIRECTORY}/([0-9a-f]{{1,16}}(?:-\w{{1,32}})?)\.({'|'.join(get_args(Cause))})\.([0-9a-f]{{16}})\.json"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class Fork:
    """Where a timeline left its parent. For a wipe or a new cluster, it is the last state that the store had.

    ``backup`` is the stored backup that the state is based on, if any. A number of 0 is unknown.
    """

    revision: int = 0
    index: int = 0
    backup: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Record:
    """One event in a cluster's history.

    - ``parent``: the timeline that ``fork`` is on, if it is known.
    - ``time``: when the event happened or was found. ``run`` is the run that caused it, if any.
    - ``first_revision``: the lowest revision that a cluster on this timeline can serve.
    - ``follows``: the timelines that came before this one. They give an order that needs no clock.
    - ``earlier``: the IDs of the backups, and of the archive's bases, that the store had then.
    - ``last_backup``: the store's latest backup then.
    - ``after_loss``: whether the disks may have lost the run's data before it, as in a wipe that no writer saw.
    - ``moved``: whether the operator declared the restore a move, so that it replaces the cluster at other addresses.
    - ``in_place``: whether a wipe or a new cluster was at the addresses of its parent.
    - ``peer_urls``: the addresses of the timeline's members, if they are known.

    ``kubernetes_uid`` is the UID of kube-system. ``follows`` is empty in a late record of a cluster that no longer
    serves.
    """

    schema: str = SCHEMA
    timeline: str
    cause: Cause
    parent: str = ""
    fork: Fork = Fork()
    time: str = ""
    run: str = ""
    kubernetes_uid: str = ""
    first_revision: int = 0
    follows: tuple[str, ...] = ()
    earlier: tuple[str, ...] = ()
    last_backup: str = ""
    after_loss: bool = False
    moved: bool = False
    in_place: bool = False
    peer_urls: tuple[str, ...] = ()

    @property
    def cluster_id(self) -> str:
        """etcd's cluster ID in hexadecimal."""
        return cluster_id_in(self.timeline)


@dataclass(frozen=True, slots=True, kw_only=True)
class StoredRecord:
    """A record in a store. If ``problem`` is set, ``record`` has only what the object's name says.

    ``date`` is the earlier of the writer's and the store's time, so that neither a fast clock nor a copy delays it.
    """

    record: Record
    date: float
    key: str = ""
    raw: bytes = b""
    problem: str = ""


def cluster_id_in(timeline: str) -> str:
    """Return the cluster ID in a timeline's name."""
    return timeline.partition("-")[0]


def name_after_reset(cluster_id: str, reset_time: str) -> str:
    """Return the name of a timeline that ``--new-cluster`` began. Earlier releases pass ``reset_time`` on too."""
    return f"{cluster_id}-{re.sub('[-:]', '', reset_time)}"


def write(store: Store, cluster: str, record: Record) -> StoredRecord:
    """Add a record. Raises StoreError."""
    moment = timestamp(record.time) if backup_manifest.is_time(record.time) else time.time()
    record = replace(record, time=format_time(moment))
    raw = msgspec.json.format(msgspec.json.encode(record)) + b"\n"
    key = f"{cluster}/{DIRECTORY}/{record.timeline}.{record.cause}.{_digest(raw)}.json"
    put_retrying(store, key, lambda: [raw])
    return StoredRecord(record=record, date=timestamp(record.time), key=key, raw=raw)


def is_record(key: str) -> bool:
    """Return whether an object has the name of a record."""
    return bool(_KEY.fullmatch(key))


def read_all(store: Store, objects: Iterable[StoredObject], known: Sequence[StoredRecord] = ()) -> list[StoredRecord]:
    """Read the records in a listing, except those that are ``known`` from an earlier one. Raises StoreError."""
    intact = {stored.key: stored for stored in known if not stored.problem}
    listed = [stored for stored in objects if is_record(stored.key) and not stored.unsigned]
    unread = [stored for stored in listed if stored.key not in intact]
    intact |= {it.key: it for it in parallel_map(lambda stored: _read(store, stored), unread, limit=PARALLEL_READS)}
    return [intact[stored.key] for stored in listed]


def _read(store: Store, stored: StoredObject) -> StoredRecord:
    match = _KEY.fullmatch(stored.key)
    assert match
    named = Record(timeline=match[1], cause=cast("Cause", match[2]), time=format_time(stored.modified))
    try:
        raw = take(store.get(stored.key), backup_manifest.MAX_RECORD_BYTES)
        if _digest(raw) != match[3]:
            raise ValueError("was altered")
        record = backup_manifest.parse_record(raw, Record, SCHEMA)
        if (record.timeline, record.cause) != (named.timeline, named.cause) or not backup_manifest.is_time(record.time):
            raise ValueError("is invalid")
    except ValueError as err:
        problem = f"{store.url}: {stored.key} {err}"
    except (Missing, Archived, Denied, Altered) as err:
        problem = err.message
    else:
        date = min(timestamp(record.time), stored.modified)
        return StoredRecord(record=record, date=date, key=stored.key, raw=raw)
    return StoredRecord(record=named, date=stored.modified, key=stored.key, problem=problem)


def _digest(raw: bytes) -> str:
    return hashlib.sha256(raw).hexdigest()[:16]
