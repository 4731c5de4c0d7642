"""Read the changes that a member has made since it was restored from a snapshot. Runs on the hosts."""

from __future__ import annotations

import dataclasses

from requorum.etcd.bolt.bbolt import BadPage, Bolt
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.mvcc.dbfile import parse_revision
from requorum.etcd.protowire import WireError
from requorum.etcd.replay import restore_point, simulate
from requorum.etcd.wal import waldir
from requorum.hosts.timeouts import time_limit
from requorum.survey.evidence.model import DbEvidence, IndexRange
from requorum.survey.readers import wal as wal_reader


@dataclasses.dataclass(frozen=True)
class ChangesSinceRestore:
    """A member's changes since a snapshot restore. See :class:`LogEvidence` and :class:`DbEvidence` for the fields."""

    possible_writes: tuple[IndexRange, ...]
    compactions: tuple[int, ...]
    shared_changes: tuple[int, ...]
    bumped: int
    restored_revision: int


@time_limit(600.0)
def read_since_restore(wal_dir: str, restored_at: int, db: DbEvidence) -> ChangesSinceRestore | None:
    """Return the changes in the WAL after index ``restored_at``, or None if the WAL or the db cannot be read."""
    try:
        wal = waldir.read_log(wal_dir, keep_after=restored_at, live=True)
        entries = [wal.entries[index] for index in sorted(wal.entries)]
        writes = wal_reader.possible_writes(entries)
        bumped = _bump_amount(db, sum(index_range.count for index_range in writes))
        applied = [entry for entry in entries if restored_at < entry.index <= db.applied_index]
        complete = len(applied) == db.applied_index - restored_at
        revision = restore_point.min_restore_revision(db.path, db.last_revision, applied) if complete else 0
    except (EtcdFileError, BadPage, WireError):
        return None
    return ChangesSinceRestore(
        possible_writes=writes,
        compactions=wal_reader.compactions(entries),
        shared_changes=wal_reader.shared_changes(entries),
        bumped=bumped,
        restored_revision=max(revision - bumped, 0),
    )


@time_limit(600.0)
def read_initial_revision(wal_dir: str, restored_at: int, db: DbEvidence) -> tuple[int, bool]:
    """Return a lower bound on the db's revision right after its restore (0 if unknown), and whether it is exact."""
    try:
        entries = waldir.read_log(wal_dir, keep_after=restored_at).entries
        applied = [entries[index] for index in sorted(entries) if restored_at < index <= db.applied_index]
        if len(applied) != db.applied_index - restored_at:
            return 0, False
        revision = restore_point.min_restore_revision(db.path, db.revision, applied)
    except (EtcdFileError, BadPage, WireError):
        return 0, False
    # A request that failed can match one of the snapshot's records, so a match alone does not make the bound exact.
    all_wrote = simulate.has_only_plain_puts(applied) and not (db.auth_enabled or db.alarms)
    return revision, db.revision - revision == (len(simulate.possible_writes(applied)) if all_wrote else 0)


def _bump_amount(db: DbEvidence, writes: int) -> int:
    """Return the number of revisions that ``--bump-revision`` added when the db was restored.

    A bump writes an empty record at the new revision, so the amount is the gap between that record and the previous
    one.
    """
    marker = 0
    with Bolt(db.path) as bolt:
        bucket = bolt.bucket(b"key")
        for item in bolt.backwards(bucket) if bucket is not None else ():
            revision = parse_revision(item.key)[0]
            if marker and item.value:
                return marker - revision
            marker = marker if item.value else revision
            if not marker and db.last_revision - revision > writes:  # a running etcd may have added records since
                return 0
    return marker
