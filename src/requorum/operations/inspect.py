"""Inspect etcd's data files offline."""

import itertools
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import msgspec

from requorum.base.errors import RequorumError
from requorum.etcd import datadir
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.raft import snapfile
from requorum.etcd.wal import waldir
from requorum.etcd.wal.waldir import Log
from requorum.hosts.connection import LocalConnection
from requorum.operations.hosts import HostSelection
from requorum.operations.support.inputs import open_inputs
from requorum.survey.datafiles.copies import map_strings
from requorum.survey.datafiles.files import DataFiles
from requorum.survey.evidence.model import DbEvidence, Fault, LogEvidence, Unknown
from requorum.survey.readers import data_dir, wal

__all__ = ["MAX_LISTED", "inspect"]

MAX_LISTED = 10_000
"""Maximum number of unreadable WAL entries to list individually. The list of unreadable ranges is never truncated."""


def inspect(
    path: Path, *, verify: bool, identities: Sequence[Path] = (), where: HostSelection | None = None
) -> dict[str, Any]:
    """Describe the contents of a data dir, db, WAL or .snap file, including any damage.

    If ``verify`` is true, read and check the whole db. A packed backup is unpacked first, and decrypted with the age
    identity files in ``identities``. ``where`` has the hosts and stores, if ``path`` is ``HOST:/PATH`` or names a
    stored backup. Raises RequorumError if ``path`` is unreadable or of another type.
    """
    with open_inputs(where, identities) as inputs:
        location = inputs.locate(str(path))
        local = inputs.local(location, stopped=False)
        inputs.tell_caveats()
        try:
            facts = _inspect_packed(inputs.files, str(local), verify) or _inspect_plain(local, verify)
        except EtcdFileError as err:
            raise RequorumError(str(err)) from err
        facts = map_strings(facts, inputs.files.as_given)
        if location.host and "process" in facts:  # no etcd runs on the copy
            facts["process"] = inputs.files.host(location.host).call(data_dir.read_process, [location.path])
    damage = facts.pop("damage")
    return {"schema": "requorum/Inspection/v1", "path": str(path), **facts, "damage": damage}


def _inspect_plain(path: Path, verify: bool) -> dict[str, Any]:
    kind = datadir.kind_of(str(path))
    return {"kind": kind, **_INSPECTORS[kind](path, verify)}


def _inspect_packed(files: DataFiles, path: str, verify: bool) -> dict[str, Any] | None:
    """Describe the db or data dir in a packed backup. Return None if ``path`` is not packed."""
    content = files.contents(LocalConnection(), path, refresh=True).get(path)
    if content is None:
        return None
    layout = content.layout
    kind, local = ("data dir", layout.data_dir) if content.has_wal else ("db", layout.db)
    facts = _INSPECTORS[kind](Path(local), verify)
    facts["damage"] += [
        Fault(path=path, offset=0, kind="unreadable", detail=f"archive entry {entry}")
        for entry in content.packing.skipped
    ]
    return {"kind": kind, "packing": content.packing, **facts}


def _inspect_data_dir(path: Path, verify: bool) -> dict[str, Any]:
    inner = datadir.member_dir_name(str(path))
    layout = datadir.layout_of(str(path), inner=inner)
    db, wal_evidence, replay = data_dir.read_member(layout.data_dir, layout.wal_dir, in_full=verify, inner=inner)
    damage = [*_faults(db), *(wal_evidence.faults if isinstance(wal_evidence, LogEvidence) else ())]
    for part in (db, wal_evidence):
        if isinstance(part, Unknown):
            damage.append(Fault(path=str(path), offset=0, kind="unreadable", detail=part.unknown))
    process = data_dir.read_process([layout.data_dir])
    return {
        "db": db,
        "snapshot": _status(db),
        "log": wal_evidence,
        "tail": replay,
        "process": process,
        "damage": damage,
    }


def _inspect_db(path: Path, verify: bool) -> dict[str, Any]:
    db = data_dir.read_snapshot(str(path), "", in_full=verify).db
    if isinstance(db, Unknown):
        raise RequorumError(db.unknown)
    return {"db": db, "snapshot": _status(db), "damage": _faults(db)}


def _faults(db: DbEvidence | Unknown) -> list[Fault]:
    if isinstance(db, Unknown):
        return []
    gaps = db.known_checked.gaps if db.known_checked else ()
    lost = [
        Fault(path=db.path, offset=0, kind="gap", detail=f"revisions {gap.first} to {gap.last} are missing")
        for gap in gaps
    ]
    return [*db.faults, *lost]


def _status(db: DbEvidence | Unknown) -> dict[str, Any] | None:
    """Return the fields of ``etcdutl snapshot status -w json``. ``liveKeys`` corresponds to ``totalKey`` in etcd 3.6."""
    if isinstance(db, Unknown) or db.known_checked is None:
        return None
    status = db.known_checked
    return {
        "hash": int(status.hash, 16),
        "revision": status.revision,
        "totalKey": status.total_keys,
        "liveKeys": status.live_keys,
        "totalSize": status.total_size,
    }


def _inspect_wal_dir(path: Path, _: bool) -> dict[str, Any]:
    return _describe_wal(waldir.read_log(str(path)))


def _inspect_wal_file(path: Path, _: bool) -> dict[str, Any]:
    return _describe_wal(waldir.read_segment(str(path)))


def _describe_wal(contents: Log) -> dict[str, Any]:
    term, index = contents.last
    return {
        "log": {
            "segments": [segment.path for segment in contents.segments],
            "member_id": contents.member_id,
            "cluster_id": contents.cluster_id,
            "runs": [msgspec.to_builtins(span) for span in contents.runs],
            "last_term": term,
            "last_index": index,
            "commit": contents.hard_state.commit if contents.hard_state else 0,
            "snapshots": [{"index": mark.index, "term": mark.term} for mark in contents.marks],
            "end": contents.end,
            "unreadable": list(itertools.islice(contents.unreadable, MAX_LISTED)),
            "unreadable_runs": [list(span) for span in contents.unreadable.ranges],
        },
        "damage": [wal.to_fault(damage) for damage in contents.damage],
    }


def _inspect_snap(path: Path, _: bool) -> dict[str, Any]:
    file = snapfile.read_snap(str(path))
    conf = file.conf_state
    snap = {"index": file.index, "term": file.term, "voters": list(conf.voters), "learners": list(conf.learners)}
    return {"snap": snap, "damage": []}


_INSPECTORS = {
    "data dir": _inspect_data_dir,
    "member dir": _inspect_data_dir,
    "db": _inspect_db,
    "wal dir": _inspect_wal_dir,
    "wal": _inspect_wal_file,
    "snap": _inspect_snap,
}
