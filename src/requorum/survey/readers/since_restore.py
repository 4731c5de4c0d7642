"""What a log holds since its member was restored from a snapshot. Runs on the hosts."""

from __future__ import annotations

import dataclasses

from requorum.etcdfiles.bolt.bbolt import BadPage, Bolt
from requorum.etcdfiles.faults import EtcdFileError
from requorum.etcdfiles.mvcc.dbfile import parse_revision
from requorum.etcdfiles.protowire import WireError
from requorum.etcdfiles.replay import restore_point
from requorum.etcdfiles.wal import waldir
from requorum.evidence.model import DbEvidence, IndexRange
from requorum.hosts.timeouts import time_limit
from requorum.survey.readers import wal


@dataclasses.dataclass(frozen=True)
class Since:
    """What a log holds since a restore (see :class:`LogEvidence`), and what its db shows of it (see :class:`DbEvidence`)."""

    possible_writes: tuple[IndexRange, ...]
    compactions: tuple[int, ...]
    shared_changes: tuple[int, ...]
    bumped: int
    restored_revision: int


@time_limit(600.0)
def since(wal_dir: str, restored_at: int, db: DbEvidence) -> Since | None:
    """What lies in a log behind the snapshot of a restore; None where it cannot be read."""
    try:
        log = waldir.read_log(wal_dir, keep_after=restored_at, live=True)
        near = [log.entries[index] for index in sorted(log.entries)]
        writes = wal.possible_writes(near)
        bumped = _bumped(db, sum(run.count for run in writes))
        applied = [entry for entry in near if restored_at < entry.index <= db.applied_index]
        complete = len(applied) == db.applied_index - restored_at
        revision = restore_point.at_least(db.path, db.last_revision, applied) if complete else 0
    except (EtcdFileError, BadPage, WireError):
        return None
    return Since(
        possible_writes=writes,
        compactions=wal.compactions(near),
        shared_changes=wal.shared_changes(near),
        bumped=bumped,
        restored_revision=max(revision - bumped, 0),
    )


def _bumped(db: DbEvidence, writes: int) -> int:
    """By how much ``--bump-revision`` raised a revision: from the record before its mark, which has no value, to that."""
    mark = 0
    with Bolt(db.path) as bolt:
        bucket = bolt.bucket(b"key")
        for item in bolt.backwards(bucket) if bucket is not None else ():
            main = parse_revision(item.key)[0]
            if mark and item.value:
                return mark - main
            mark = mark if item.value else main
            if not mark and db.last_revision - main > writes:  # a running etcd may have added records since
                return 0
    return mark
