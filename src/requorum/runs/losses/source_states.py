"""Run a reader on the data of a recovery source, where its db is. No db is copied."""

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import TypeVar

from requorum.hosts.connection import Connection, LocalConnection
from requorum.survey.compare import merge
from requorum.survey.datafiles.files import DataFiles
from requorum.survey.datafiles.workspace import UnpackedConnection
from requorum.survey.evidence.model import DbEvidence, Survey
from requorum.survey.readers.source_state import State
from requorum.verdict.model import Source

T = TypeVar("T")


def read(
    source: Source,
    survey: Survey,
    files: DataFiles,
    on_host: Callable[[State, tuple[bytes, ...]], T],
    here: Callable[[State, merge.Refetched], T],
    *,
    cut: bool = False,
) -> T | None:
    """Return the result of a reader, or None if the db's host has no Python or needs too many entries from others.

    ``on_host`` runs on the db's host, and receives the encoded entries of other hosts. ``here`` takes its place if the
    db was unpacked or salvaged on this machine. With ``cut``, the state ends at the source's revision.
    """
    members = {member.name: member for member in survey.members}

    def locate_wal(name: str) -> tuple[Connection, str]:
        part = next(part for part in source.slices if part.member == name)
        if part.from_copy:
            return files.open(part.host, part.wal_dir), part.wal_dir
        wal = members[name].known_log
        return files.host(members[name].host), wal.wal_dir if wal else ""

    live = source.member in members and members[source.member].known_live is not None
    state = State(db=source.db, live=live, bump=source.restore_bump, revision=source.revision if cut or live else 0)
    host = _open_db(source, files)
    if not host.has_python:
        return None
    if isinstance(host, UnpackedConnection):  # the db is on this machine, and an archive may not fit in memory
        state = replace(state, db=host.local_path(source.db), live=False)
        read_here = partial(here, state, merge.Refetched(source.slices, locate_wal))
        archive = None if source.salvage else merge.own_archive(source.db, source.slices, locate_wal)
        if archive:
            return archive.log.once((here, state, source.from_index, source.to_index), read_here)
        return read_here()
    own = [part for part in source.slices if part.member == source.member and part.wal_dir in ("", source.wal_dir)]
    if own:
        ranges = tuple((part.first, part.last) for part in own)
        state = replace(state, wal_dir=locate_wal(source.member)[1], ranges=ranges)
    others = [part for part in source.slices if part not in own]
    fetched = merge.fetch_entries(others, locate_wal, merge.MAX_REPLAY_BYTES)
    return None if fetched is None else host.call(on_host, state, fetched)


def surveyed_db(survey: Survey, host: str, path: str) -> DbEvidence | None:
    """Return what the survey read of the member's db or the snapshot at a path."""
    dbs = [member.readable_db for member in survey.members if member.host == host]
    dbs += [snapshot.readable_db for snapshot in survey.snapshots if snapshot.host == host]
    return next((db for db in dbs if db and db.path == path), None)


def _open_db(source: Source, files: DataFiles) -> Connection:
    if source.salvage:
        return UnpackedConnection(LocalConnection(), {source.db: files.salvaged(source.salvage.sha256)})
    if source.from_snapshot:
        return files.open(source.host, source.db)
    return files.host(source.host)
