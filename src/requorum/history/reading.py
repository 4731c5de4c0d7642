"""Build a History from a db, its WAL and older backups, in files on this machine that do not change."""

import functools
from bisect import bisect_left, bisect_right, insort
from collections.abc import Sequence
from dataclasses import dataclass, replace
from operator import attrgetter
from pathlib import Path

from requorum.backups.timelines.points import Mark, mark_of_shipment
from requorum.datafiles import layouts
from requorum.datafiles.files import DataFiles, label
from requorum.distributions import detect
from requorum.errors import RequorumError, UsageError
from requorum.etcdfiles.faults import EtcdFileError
from requorum.etcdfiles.replay import changes
from requorum.etcdfiles.replay.past.stored import Stored
from requorum.etcdfiles.replay.past.versions import INFERRED
from requorum.etcdfiles.spans import Span, merged, span_at
from requorum.etcdfiles.wal import waldir
from requorum.evidence.stores import archive_path
from requorum.history.model import History, Version
from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.system.files import check_exists, list_dir, read_head

_REVISION = attrgetter("revision")


def read(
    db: Path | None,
    wal_dir: Path | None = None,
    *,
    backups: Sequence[Path] = (),
    committed: int = 0,
    past: bool = True,
    progress: changes.Progress | None = None,
) -> History:
    """Read the history of one member or snapshot. Raises EtcdFileError if neither the db nor the WAL is readable.

    ``backups`` are unpacked older snapshots. WAL entries up to index ``committed`` count as committed. Without ``past``,
    nothing that compaction removed is looked for, which is faster.
    """
    reconstruct = functools.partial(
        changes.reconstruct,
        str(db) if db else None,
        str(wal_dir) if wal_dir else None,
        [str(path) for path in backups],
        committed=committed,
        past=past,
    )
    try:
        found = reconstruct(progress=progress, settle=True)
    except EtcdFileError as err:
        if err.cause != "changed":
            raise
        found = reconstruct()  # a running etcd reuses pages, so every record must be decoded at once
    states = sorted(found.states, key=_REVISION)
    for versions in found.versions.values():
        _infer_deletions(versions, states, found.known)
    return History(
        versions=found.versions,
        revision=found.revision,
        compact_revision=found.compact_revision,
        complete=tuple(merged(_complete_around(state, found) for state in states)),
        known=tuple(found.known),
        indexes=found.indexes,
        expiries=frozenset(found.expiries),
        undecided=found.undecided,
        uncommitted=found.uncommitted,
        notes=tuple(found.notes),
        bump=found.bump,
        settled=found.settled,
        backups=found.backups,
        cluster_id=found.cluster_id,
    )


def _last_unknown(known: Sequence[Span], revision: int) -> int:
    """Return the newest revision up to ``revision`` that may have unknown changes."""
    span = span_at(known, revision)
    return span[0] - 1 if span else revision


def _infer_deletions(versions: list[Version], states: Sequence[Stored], known: Sequence[Span]) -> None:
    """Add a deletion wherever a key is absent after a put, but no record of the deletion survives."""
    key = versions[0].key
    absent = {state.revision for state in states if key not in state.latest}
    absent.update(version.create_revision - 1 for version in versions if version.create_revision)
    for revision in sorted(absent):
        position = bisect_right(versions, revision, key=_REVISION)
        latest = _last_unknown(known, revision)
        recreated = (
            position < len(versions) and versions[position].deleted and versions[position].revision == revision + 1
        )
        if (
            position
            and not recreated
            and not versions[position - 1].deleted
            and versions[position - 1].revision < latest
        ):
            insort(versions, Version(key, latest, None, True, INFERRED), key=_REVISION)


def _complete_around(state: Stored, found: changes.Reconstruction) -> Span:
    """Return the revisions that can be reached from a db by applying or undoing known changes."""
    first, floor = _last_unknown(found.known, state.revision), max(state.compact_revision, 1)
    start = first + 1
    for versions in found.versions.values() if first < floor else ():
        position = bisect_left(versions, start, key=_REVISION)
        if position < len(versions) and (change := versions[position]).revision <= floor:
            before = versions[position - 1] if position else None
            if change.previous != (before.revision if before and not before.deleted else 0):
                first = max(first, change.revision)  # the value that this change replaced is gone
    following = span_at(found.known, state.revision + 1)
    return first, following[1] if following else state.revision


@dataclass(frozen=True)
class Files:
    """A db and a WAL on this machine. Entries up to ``committed`` are committed, whatever the WAL says.

    ``marks`` has the times that the stores recorded. ``note`` is set if it was cut at a time, and says where.
    """

    label: str
    db: Path | None
    wal_dir: Path | None = None
    committed: int = 0
    needs_wal: bool = False
    problems: tuple[str, ...] = ()
    marks: tuple[Mark, ...] = ()
    note: str = ""


def files_of_path(files: DataFiles, host: Connection, path: Path) -> Files:
    """Fetch a data dir, a member or WAL directory, a db or a backup."""
    if host.local and len(inside := detect.expand_copy([path]).paths) == 1:
        path = inside[0]
    if not host.call(list_dir, path):
        return files_of_backup(files, host, str(path))
    if not (member := layouts.find(host, path)):
        raise UsageError(
            f"{label(host, path)} is not an etcd data dir",
            hint="name one file, or the directory that has snap/ and wal/; for a backup store, use `latest --store DIR`",
        )
    if not member.snap_dir:
        return Files(label(host, path), None, fetch_wal(files, host, member.directory))
    return files_of_member(files, host, member.snap_dir / "db", member.snap_dir.with_name("wal"), label(host, path))


def files_of_member(files: DataFiles, host: Connection, db: Path, wal_dir: Path, name: str) -> Files:
    """Fetch a db and then its WAL, so that the WAL reaches at least as far."""
    db_copy = files.local_path(host, str(db)) if host.call(check_exists, db) else None
    wal_copy = fetch_wal(files, host, wal_dir)
    if not db_copy and not wal_copy:
        raise UsageError(f"{name} has neither a db nor a WAL", hint="name another member or a backup")
    return Files(name, db_copy, wal_copy, needs_wal=True, problems=() if db_copy else (f"{db} does not exist",))


def files_of_backup(files: DataFiles, host: Connection, path: str) -> Files:
    """Fetch a db or a backup, which may be packed or stored."""
    name, contents = label(host, path), files.contents(host, path)
    if not contents:
        host.call(read_head, Path(path), 1)  # raises if it is not a readable file
        return Files(name, files.local_path(host, path))
    if path not in contents:
        raise UsageError(f"{name}: the archive has no such entry", hint=f"use one of: {', '.join(contents)}")
    content = contents[path]
    layout, packing = content.layout, content.packing
    problems = [f"cannot unpack {entry}" for entry in packing.skipped]
    problems += [f"only {packing.entry} is read; for {entry}, name {other}" for other, entry in packing.others]
    db, wal_dir = Path(layout.db) if content.has_db else None, Path(layout.wal_dir) if content.has_wal else None
    return Files(name, db, wal_dir, problems=tuple(problems))


def files_of_archive(files: DataFiles, backup: str, index: int, *, hole: str = "", exact: bool = False) -> Files:
    """Fetch a stored backup, and the archived entries up to ``index``. ``hole`` describes what is missing after them.

    With ``exact``, raises RequorumError if the entries end earlier.
    """
    found, path = files_of_backup(files, LocalConnection(), backup), archive_path(backup, index)
    content = files.contents(LocalConnection(), path)[path]
    archived = content.archived
    assert archived
    problem = archived.problem or hole
    if exact and archived.last < index:
        raise RequorumError(f"cannot reach entry {index} of the WAL archive: {problem}", hint="choose an earlier time")
    return replace(
        found,
        label=f"backup {backup} and the WAL archive",
        wal_dir=files.local_path(LocalConnection(), path, wal=True) if content.has_wal else None,
        problems=(f"the WAL archive ends at entry {archived.last}: {problem}",) if problem else (),
        marks=tuple(map(mark_of_shipment, archived.headers)),
    )


def fetch_wal(files: DataFiles, host: Connection, path: Path) -> Path | None:
    """Fetch a WAL directory. Return None if it has no segments."""
    if not any(map(waldir.SEGMENT_NAME.fullmatch, host.call(list_dir, path))):
        return None
    return files.local_path(host, str(path), wal=True)
