"""Build a History from a db, its WAL and older backups, in files on this machine that do not change."""

import contextlib
import functools
from bisect import bisect_left, bisect_right, insort
from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import chain
from operator import attrgetter
from pathlib import Path

from requorum.base.errors import RequorumError, UsageError
from requorum.deployments.distributions import detect
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.mvcc import dbfile
from requorum.etcd.replay import changes
from requorum.etcd.replay.past.stored import Stored
from requorum.etcd.replay.past.versions import INFERRED
from requorum.etcd.spans import Span, merged, span_at
from requorum.etcd.wal import waldir
from requorum.features.backups.archive.layout import OVERLAP
from requorum.features.backups.reading import stored
from requorum.features.backups.selection import Backup
from requorum.features.backups.timelines.points import Mark, mark_of_shipment
from requorum.features.objects.history.archive.entries import Entries
from requorum.features.objects.history.archive.spool import Spool
from requorum.features.objects.history.model import History, Version
from requorum.hosts import activity
from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.system.files import check_exists, list_dir, read_head
from requorum.survey.datafiles import layouts
from requorum.survey.datafiles.failures import CannotUnpack, NotUnpacked
from requorum.survey.datafiles.files import DataFiles, label
from requorum.survey.evidence.cluster_identity import parse_id
from requorum.survey.evidence.model import WalSlice
from requorum.survey.evidence.stores import archive_path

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
        contradicted=found.contradicted,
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
    ``entries`` takes the place of ``wal_dir`` for the WAL archive. ``spool`` has their changes, if those are known.
    """

    label: str
    db: Path | None
    wal_dir: Path | None = None
    committed: int = 0
    needs_wal: bool = False
    problems: tuple[str, ...] = ()
    marks: tuple[Mark, ...] = ()
    note: str = ""
    entries: Entries | None = None
    spool: Spool | None = None


def read_files(found: Files, backups: Sequence[Path] = (), *, past: bool = True) -> History:
    """Read the history of fetched files, and show the progress. Raises EtcdFileError or RequorumError."""
    if not (entries := found.entries):
        return _read_with_bar(found, backups, past=past)
    try:
        overlap = entries.overlap()
        if _is_newest(found.db, backups):
            # The entries that the db has applied must fit it, and may show a little of its compacted past.
            wal_dir = entries.write_wal([overlap]) if overlap else None
            history = _streamed(
                _read_with_bar(replace(found, wal_dir=wal_dir), backups, past=past), entries, found.spool
            )
            if history:
                return history
        # One pass cannot decide these entries. The deduction needs all of them at once.
        with entries.unapplied("copy the WAL archive") as batches:
            wal_dir = entries.write_wal(chain([overlap], batches))
    except CannotUnpack as err:
        raise NotUnpacked(found.label, err) from err
    return _read_with_bar(replace(found, wal_dir=wal_dir), backups, past=past)


def _read_with_bar(found: Files, backups: Sequence[Path], *, past: bool) -> History:
    with contextlib.ExitStack() as bar:
        advance, shown = None, 0

        def progress(done: int, total: int) -> None:
            nonlocal advance, shown
            advance = advance or bar.enter_context(activity.transferring("read the history", total))
            advance(done - shown)
            shown = done

        return read(found.db, found.wal_dir, backups=backups, committed=found.committed, past=past, progress=progress)


def _is_newest(db: Path | None, backups: Sequence[Path]) -> bool:
    """Return whether a db is readable, and no backup is ahead of it. Such a backup is checked against the entries."""
    try:
        revision = dbfile.read_facts(str(db)).revision
        return all(dbfile.read_facts(str(backup)).revision <= revision for backup in backups)
    except EtcdFileError:
        return False


def _streamed(base: History, entries: Entries, spool: Spool | None) -> History | None:
    """Extend the history of a db by the entries after it. Return None if one pass cannot decide them."""
    from requorum.features.objects.history.archive import replaying  # protobuf is slow to import

    db = base.settled.db
    if not db.intact or db.leases is None or db.index != entries.after or base.contradicted:
        return None
    if spool is None or spool.last != entries.last:
        spool = replaying.replay(base.settled, entries)
    if spool is None:
        return None
    versions = dict(base.versions)
    versions.update((put.key, [put]) for put in base.settled.release(spool.keys))
    for key in spool.keys:
        if extended := spool.versions_of(key, versions.get(key, ())):
            versions[key] = extended
    added = (spool.start + 1, spool.revision)
    return replace(
        base,
        versions=versions,
        revision=spool.revision,
        complete=tuple(merged([*base.complete, added])),
        known=tuple(merged([*base.known, added])),
        expiries=base.expiries | spool.expiries,
        cluster_id=entries.cluster_id,
        spool=spool,
    )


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


def files_of_archive(files: DataFiles, base: Backup, index: int, *, hole: str = "", exact: bool = False) -> Files:
    """Fetch a stored backup, and the archived entries up to ``index``. ``hole`` describes what is missing after them.

    With ``exact``, raises RequorumError if the entries end earlier.
    """
    backup = stored.path_of(base)
    found, path = files_of_backup(files, LocalConnection(), backup), archive_path(backup, index)
    archived = files.contents(LocalConnection(), path)[path].archived
    assert archived
    problem = archived.problem or hole
    if exact and archived.last < index:
        raise RequorumError(f"cannot reach entry {index} of the WAL archive: {problem}", hint="choose an earlier time")
    entries = Entries(
        slices=[WalSlice(member=path, first=max(archived.after - OVERLAP, 1), last=archived.last, why="")],
        locate_wal=lambda _: (files.open("", path), path),
        after=archived.after,
        workspace=files.workspace,
        cluster_id=parse_id(base.manifest.cluster_id),
    )
    return replace(
        found,
        label=f"backup {backup} and the WAL archive",
        entries=entries if archived.last > archived.after else None,
        problems=(f"the WAL archive ends at entry {archived.last}: {problem}",) if problem else (),
        marks=tuple(map(mark_of_shipment, archived.headers)),
    )


def fetch_wal(files: DataFiles, host: Connection, path: Path) -> Path | None:
    """Fetch a WAL directory. Return None if it has no segments."""
    if not any(map(waldir.SEGMENT_NAME.fullmatch, host.call(list_dir, path))):
        return None
    return files.local_path(host, str(path), wal=True)
