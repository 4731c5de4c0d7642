"""Decide whether a backup belongs to a db's past, and find its position in the WAL."""

from bisect import bisect_right
from dataclasses import replace
from typing import Optional, Tuple

from requorum.etcd.replay.past.steps import Put, Steps, Txn, writes_in
from requorum.etcd.replay.past.stored import Stored
from requorum.etcd.replay.past.versions import digest_in
from requorum.etcd.spans import covers

_BUMP_UNIT = 1000
"""A bump does not record its amount, but the usual amounts are multiples of this."""


def objection(backup: Stored, db: Stored, *, in_wal: bool) -> str:
    """Return why a backup cannot be used as part of the db's past, or an empty string.

    It must share a record with the db or the WAL, and contradict neither.
    """
    if not backup.intact:
        return "it is damaged"
    theirs = {(record.revision, record.sub): record for record in backup.records}
    shared = False
    for record in db.records:
        if record.revision > backup.revision:
            break
        other = theirs.get((record.revision, record.sub))
        if (
            (other.key, other.digest) != (record.key, record.digest)
            if other
            else covers(backup.known, record.revision, record.revision)
        ):
            return "it is from another cluster or timeline"
        shared = shared or other is not None
    if db.facts and backup.revision > db.revision and not in_wal:
        return "its revision is higher than the db's"
    for key, record in db.latest.items():
        if not record.deleted and (record.create_revision or 0) <= backup.revision <= db.revision:
            other = backup.latest.get(key)
            if (
                not other
                or other.create_revision != record.create_revision
                or (
                    other.revision != record.revision
                    and (record.revision <= backup.revision or (other.version or 0) >= (record.version or 0))
                )
            ):
                return "it is from another cluster or timeline"
    return "" if shared or in_wal else "no record links it to this db or WAL"


def position_of(index: int, wal: Steps) -> int:
    """Return the position of the last step that a db with this consistent index has applied."""
    return max(bisect_right([step.entry for step in wal.steps], index) - 1, 0)


def place(backup: Stored, wal: Steps) -> Optional[int]:
    """Return a backup's position, if an entry up to its consistent index holds its last put."""
    last = next((record for record in reversed(backup.records) if not record.deleted), None)
    position = position_of(backup.index, wal)
    following = wal.steps[position + 1 : position + 2]
    if not last or any(step.entry - getattr(step.action, "entries", 0) < backup.index for step in following):
        return None
    txns = [step.action for step in wal.steps[position:0:-1] if isinstance(step.action, Txn)]
    puts = (op for op in writes_in(txns) if isinstance(op, Put) and op.key == last.key)
    return position if any(op.ref and digest_in(op.ref) == last.digest for op in puts) else None


def as_origin(backup: Stored, db: Stored) -> Tuple[Stored, ...]:
    """Return the state with which the WAL would begin if it was restored from this backup, if that is possible."""
    if db.bump <= backup.revision:
        return (backup,)
    if (db.bump - backup.revision) % _BUMP_UNIT:
        return ()
    return (replace(backup, revision=db.bump, compact_revision=db.bump),)
