"""Rewrite a member's WAL with different entries."""

import shutil
from collections.abc import Iterable
from pathlib import Path

from requorum.etcd.messages import Entry, HardState
from requorum.etcd.wal import writing
from requorum.etcd.wal.waldir import Log


def rewrite_wal(wal_dir: Path, log: Log, entries: Iterable[Entry], commit: int) -> None:
    """Replace the entries and commit index of the WAL in ``wal_dir``, keeping its IDs, snapshots, term and vote."""
    assert log.hard_state is not None
    shutil.rmtree(wal_dir)
    writing.write_wal(
        str(wal_dir),
        member_id=log.member_id,
        cluster_id=log.cluster_id,
        marks=log.marks,
        entries=entries,
        state=HardState(log.hard_state.term, log.hard_state.vote, commit),
    )
