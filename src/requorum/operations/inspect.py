"""Any file of etcd's, read offline."""

import itertools
from pathlib import Path
from typing import Any

import msgspec

from requorum.errors import RequorumError
from requorum.etcdfiles import datadir
from requorum.etcdfiles.faults import EtcdFileError
from requorum.etcdfiles.raft import snapfile
from requorum.etcdfiles.wal import waldir
from requorum.etcdfiles.wal.waldir import Log
from requorum.evidence.model import DbEvidence, Fault, LogEvidence, Unknown
from requorum.survey.readers import data_dir, wal

MOST_LISTED = 10_000
"""So many unreadable indexes are listed one by one in JSON; it has them all as runs."""


def inspect(path: Path, *, verify: bool) -> dict[str, Any]:
    """What a data dir, a db, a WAL or a .snap file holds, and its ``damage``; raises RequorumError for anything else."""
    try:
        kind = datadir.kind_of(str(path))
        facts = _LOOK[kind](path, verify)
    except EtcdFileError as err:
        raise RequorumError(str(err)) from err
    damage = facts.pop("damage")
    return {"schema": "requorum/Inspection/v1", "path": str(path), "kind": kind, **facts, "damage": damage}


def _data_dir(path: Path, verify: bool) -> dict[str, Any]:
    inner = datadir.inner_of(str(path))
    layout = datadir.layout_of(str(path), inner=inner)
    db, log, tail = data_dir.read_member(layout.data_dir, layout.wal_dir, in_full=verify, inner=inner)
    damage = [*_faults(db), *(log.faults if isinstance(log, LogEvidence) else ())]
    for part in (db, log):
        if isinstance(part, Unknown):
            damage.append(Fault(path=str(path), offset=0, kind="unreadable", detail=part.unknown))
    process = data_dir.read_process([layout.data_dir])
    return {"db": db, "snapshot": _status(db), "log": log, "tail": tail, "process": process, "damage": damage}


def _db(path: Path, verify: bool) -> dict[str, Any]:
    db = data_dir.read_snapshot(str(path), "", in_full=verify).db
    if isinstance(db, Unknown):
        raise RequorumError(db.unknown)
    return {"db": db, "snapshot": _status(db), "damage": _faults(db)}


def _faults(db: DbEvidence | Unknown) -> list[Fault]:
    if isinstance(db, Unknown):
        return []
    gaps = db.status.gaps if db.status else ()
    lost = [
        Fault(path=db.path, offset=0, kind="gap", detail=f"no record of revisions {run.first} to {run.last} is left")
        for run in gaps
    ]
    return [*db.faults, *lost]


def _status(db: DbEvidence | Unknown) -> dict[str, Any] | None:
    """What ``etcdutl snapshot status -w json`` prints; ``liveKeys`` is what 3.6 calls totalKey."""
    if isinstance(db, Unknown) or db.status is None:
        return None
    checked = db.status
    return {
        "hash": int(checked.hash, 16),
        "revision": checked.revision,
        "totalKey": checked.total_keys,
        "liveKeys": checked.live_keys,
        "totalSize": checked.total_size,
    }


def _wal_dir(path: Path, _: bool) -> dict[str, Any]:
    return _log(waldir.read_log(str(path)))


def _wal_file(path: Path, _: bool) -> dict[str, Any]:
    return _log(waldir.read_segment(str(path)))


def _log(log: Log) -> dict[str, Any]:
    term, index = log.last
    return {
        "log": {
            "segments": [segment.path for segment in log.segments],
            "member_id": log.member_id,
            "cluster_id": log.cluster_id,
            "runs": [msgspec.to_builtins(run) for run in log.runs],
            "last_term": term,
            "last_index": index,
            "commit": log.hard_state.commit if log.hard_state else 0,
            "snapshots": [{"index": mark.index, "term": mark.term} for mark in log.marks],
            "end": log.end,
            "unreadable": list(itertools.islice(log.unreadable, MOST_LISTED)),
            "unreadable_runs": [list(run) for run in log.unreadable.runs],
        },
        "damage": [wal.fault(damage) for damage in log.damage],
    }


def _snap(path: Path, _: bool) -> dict[str, Any]:
    file = snapfile.read_snap(str(path))
    conf = file.conf_state
    snap = {"index": file.index, "term": file.term, "voters": list(conf.voters), "learners": list(conf.learners)}
    return {"snap": snap, "damage": []}


_LOOK = {
    "data dir": _data_dir,
    "member dir": _data_dir,
    "db": _db,
    "wal dir": _wal_dir,
    "wal": _wal_file,
    "snap": _snap,
}
