"""Read the leased keys of a recovery source, and compare them with those of the cluster's latest data."""

import contextlib
from collections.abc import Sequence
from dataclasses import replace
from functools import partial

from requorum.datafiles.files import DataFiles
from requorum.datafiles.workspace import UnpackedConnection
from requorum.errors import RequorumError
from requorum.etcdfiles.faults import EtcdFileError
from requorum.etcdfiles.protowire import WireError
from requorum.evidence.model import Survey
from requorum.history.losses.model import LeasedKey, LeasedKeys
from requorum.history.losses.reading import MAX_OBJECTS, printable
from requorum.hosts.connection import Connection, LocalConnection
from requorum.survey.compare import merge
from requorum.survey.readers import leased_keys
from requorum.survey.readers.leased_keys import Held, State
from requorum.verdict.model import Source

_ERRORS = (RequorumError, EtcdFileError, WireError, OSError)
_WORST_FIRST = ("changes-holder", "returns", "unknown")


def of_source(source: Source, survey: Survey, files: DataFiles, *, cut: bool = False) -> tuple[Held, ...] | None:
    """Return a source's leased keys, or None if they cannot be read. With ``cut``, stop at the source's revision."""
    members = {member.name: member for member in survey.members}

    def locate_wal(name: str) -> tuple[Connection, str]:
        part = next(part for part in source.slices if part.member == name)
        if part.from_copy:
            return files.open(part.host, part.wal_dir), part.wal_dir
        wal = members[name].wal
        return files.host(members[name].host), wal.wal_dir if wal else ""

    live = source.member in members and members[source.member].status is not None
    state = State(db=source.db, live=live, bump=source.restore_bump, revision=source.revision if cut or live else 0)
    try:
        host = _open_db(source, files)
        if not host.has_python:
            return None
        if isinstance(host, UnpackedConnection):  # the db is on this machine, and an archive may not fit in memory
            state = replace(state, db=host.local_path(source.db), live=False)
            read = partial(_replay_here, state, merge.Refetched(source.slices, locate_wal))
            archive = None if source.salvage else merge.own_archive(source.db, source.slices, locate_wal)
            return archive.log.once((state, source.from_index, source.to_index), read) if archive else read()
        own = [part for part in source.slices if part.member == source.member and part.wal_dir in ("", source.wal_dir)]
        if own:
            ranges = tuple((part.first, part.last) for part in own)
            state = replace(state, wal_dir=locate_wal(source.member)[1], ranges=ranges)
        others = [part for part in source.slices if part not in own]
        fetched = merge.fetch_entries(others, locate_wal, merge.MAX_REPLAY_BYTES)
        return None if fetched is None else host.call(leased_keys.read, state, fetched)
    except _ERRORS:
        return None


def _replay_here(state: State, entries: merge.Refetched) -> tuple[Held, ...]:
    if not entries.slices:
        return leased_keys.read(state)
    from requorum.backups.archive import native  # slow to import

    with contextlib.closing(entries.batches("look for leased keys")) as batches:
        puts = (put for batch in batches for put in native.leased_puts(batch))
        return leased_keys.replay(state, entries, puts, entries.required_keys)


def _open_db(source: Source, files: DataFiles) -> Connection:
    if source.salvage:
        return UnpackedConnection(LocalConnection(), {source.db: files.salvaged(source.salvage.sha256)})
    if source.from_snapshot:
        return files.open(source.host, source.db)
    return files.host(source.host)


def of_live_cluster(survey: Survey, files: DataFiles, revision: int) -> tuple[Held, ...] | None:
    """Return the leased keys that the cluster served at ``revision``, or None if no member's db shows them."""
    for member in survey.members:
        db = member.sound_db
        if db and member.status and member.status.leader and files.host(member.host).has_python:
            try:
                return files.host(member.host).call(leased_keys.read, State(db=db.path, live=True, revision=revision))
            except _ERRORS:
                continue
    return None


def compare(kept: Sequence[Held], latest: Sequence[Held] | None) -> LeasedKeys:
    """Return the keys in ``kept`` that do not have the same holder in ``latest``, which is None if it is unknown."""
    current = {item.key: item for item in latest or ()}
    keys = []
    for item in kept:
        name, now = printable(item.key), current.get(item.key)
        if latest is None or not item.created or (now and not now.created):
            keys.append(LeasedKey(key=name, change="unknown"))
        elif now is None:
            keys.append(LeasedKey(key=name, change="returns"))
        elif now != item:
            keys.append(LeasedKey(key=name, change="changes-holder"))
    keys.sort(key=lambda key: (_WORST_FIRST.index(key.change), key.key))
    return LeasedKeys(total=len(kept), affected=len(keys), keys=tuple(keys[:MAX_OBJECTS]))
