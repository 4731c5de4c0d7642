"""Bring a packed backup to this machine, and lay out its contents so that the survey's readers can open them."""

import os
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from pathlib import Path
from typing import IO

from requorum.base import interfaces
from requorum.base.errors import RequorumError
from requorum.etcd import datadir
from requorum.etcd.faults import EtcdFileError, open_regular
from requorum.etcd.mvcc import dbfile
from requorum.hosts.connection import Connection
from requorum.survey.datafiles import copies, formats
from requorum.survey.datafiles.failures import CannotUnpack
from requorum.survey.datafiles.formats import Probe
from requorum.survey.datafiles.unpacking import age
from requorum.survey.datafiles.unpacking.layers import Item, Unpacker
from requorum.survey.datafiles.workspace import BLOCK_BYTES, Workspace, size_of
from requorum.survey.evidence import backup_order
from requorum.survey.evidence.packing import Packing

_PLAUSIBLE_TIMES = (1.4e9, 4.1e9)
"""The Unix times of 2014 and 2099. Reproducible archives date their entries to 1970 or 1980."""
_MAX_SKIPPED = 10


@dataclass(frozen=True, slots=True, kw_only=True)
class Content:
    """One snapshot or data dir of a backup. ``layout`` locates its unpacked files on this machine."""

    layout: datadir.Layout
    has_db: bool
    has_wal: bool
    packing: Packing
    archived: "interfaces.stores.Archived | None" = None
    log: "interfaces.stores.ArchivedLog | None" = None


def unpack(host: Connection, probe: Probe, identities: Sequence[Path], workspace: Workspace) -> list[Content]:
    """Unpack a backup and return its contents, newest first. The result is empty for a db that needs no repair.

    Raises CannotUnpack if the backup cannot be opened, and RequorumError or OSError if it cannot be read.
    """
    if formats.detect(probe.head) == formats.Format(formats.AGE):
        age.keys_for(probe.head, identities)  # fail before the download
    with _fetch(host, probe, workspace) as file:
        items = Unpacker(workspace, identities).unpack(file)
    if any(item.db is file for item in items):
        return []
    return arrange(items, probe.modified, workspace)


def arrange(items: Sequence[Item], modified: float, workspace: Workspace) -> list[Content]:
    """Lay out the items of a file with the Unix time ``modified``, newest first. Raises CannotUnpack if none is usable."""
    items = [replace(item, modified=_time_of(item, modified)) for item in items]
    usable = sorted((item for item in items if not item.error), key=_recency, reverse=True)
    failed = [(item.entry, item.error) for item in items if item.error]
    failed.sort(key=lambda pair: pair[1].code == "invalid")
    if not usable:
        if not failed:
            problem = "the file was unpacked, but contains no etcd snapshot, db or WAL"
            raise CannotUnpack("invalid", problem, "supply another backup")
        entry, error = failed[0]
        raise CannotUnpack(error.code, f"archive entry {entry}: {error.problem}", error.advice)
    workspace.keep_only([file for item in usable for file in _files_of(item).values()])
    skipped = [f"{entry}: {error.problem if error.code == 'invalid' else error}" for entry, error in failed]
    if len(skipped) > _MAX_SKIPPED:
        skipped[_MAX_SKIPPED:] = [f"{len(skipped) - _MAX_SKIPPED} more"]
    first, *others = (_lay_out(item, workspace.root / str(number)) for number, item in enumerate(usable))
    codes = tuple(dict.fromkeys(error.code for _, error in failed))
    return [replace(first, packing=replace(first.packing, skipped=tuple(skipped), skipped_codes=codes)), *others]


def _fetch(host: Connection, probe: Probe, workspace: Workspace) -> IO[bytes]:
    if host.local:
        return open(probe.path, "rb", opener=open_regular)
    with host.read_from(probe.path, 0) as stream:
        file = workspace.store(iter(lambda: stream.read(BLOCK_BYTES), b""), any_content=True)
    if size_of(file) != probe.size:
        raise RequorumError(f"{host.name}: the transfer of {probe.path} gave {size_of(file)} of {probe.size} bytes")
    return file


def _time_of(item: Item, file_time: float) -> float:
    """Return the likely Unix time of an item, from its entry's name and time, or else from the backup's time."""
    earliest, latest = _PLAUSIBLE_TIMES
    seconds = item.modified if earliest < item.modified < latest else min(max(file_time, 0), latest)
    taken = backup_order.taken_at(item.entry, datetime.fromtimestamp(seconds, UTC).isoformat())
    return taken.timestamp() if taken else seconds


def _recency(item: Item) -> tuple[float, int]:
    """Return a sort key by date. The revision only breaks ties, because a restore can lower it."""
    try:
        return (item.modified, dbfile.read_facts(copies.path_of(item.db)).revision) if item.db else (-1, 0)
    except EtcdFileError:
        return -1, 1


def _files_of(item: Item) -> dict[str, IO[bytes]]:
    return {
        **({"snap/db": item.db} if item.db else {}),
        **{f"snap/{name}": file for name, file in item.snaps.items()},
        **{f"wal/{name}": file for name, file in item.wal.items()},
    }


def _lay_out(item: Item, directory: Path) -> Content:
    for path in (directory, directory / "snap", directory / "wal"):
        path.mkdir(mode=0o700)
    for name, file in _files_of(item).items():
        os.utime(file.fileno(), (item.modified, item.modified))
        (directory / name).symlink_to(copies.path_of(file))
    return Content(
        layout=datadir.layout_of(str(directory), inner=""),
        has_db=item.db is not None,
        has_wal=bool(item.wal),
        packing=Packing(layers=item.layers, entry=item.entry, repairs=item.repairs),
    )
