"""Give access to the db and the WAL of a backup, whether it is plain or packed.

A plain file is read on its host. A packed one is unpacked on this machine, once, but keeps its own path, so that any
process can open it again. ``PATH`` is the newest db in an archive, ``PATH#2`` is the next, and ``PATH#wal`` and
``PATH#2#wal`` are their WAL directories. A stored backup is downloaded first.
"""

import contextlib
import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING

from requorum.errors import RequorumError
from requorum.evidence.model import SnapshotEvidence, Unknown
from requorum.evidence.stores import is_stored
from requorum.hosts import activity
from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.system import files
from requorum.survey.member.copies import Mirror
from requorum.survey.readers import causes, data_dir
from requorum.survey.unpacking import names, scope, workspace
from requorum.survey.unpacking.connection import UnpackedConnection
from requorum.survey.unpacking.failures import CannotUnpack
from requorum.survey.unpacking.probe import Probe, probe

if TYPE_CHECKING:
    from requorum.survey.unpacking.backup import Content

_UNPACKING = threading.Semaphore(4)
"""The limit on backups that are unpacked at once, which bounds the decoders' memory."""


class NotUnpacked(RequorumError):
    """A backup cannot be unpacked. ``reason`` is the evidence to record for it."""

    def __init__(self, path: str, cause: CannotUnpack) -> None:
        super().__init__(f"{path}: {cause.problem}", hint=cause.advice, code="backup-not-unpacked")
        self.reason = Unknown(code=cause.code, unknown=str(cause))


@dataclass(slots=True)
class _Backup:
    """The result of the last attempt to open a file. ``contents`` is keyed by path, and empty for a plain file."""

    lock: threading.Lock = field(default_factory=threading.Lock)
    tried: bool = False
    probed: Probe | None = None
    contents: "dict[str, Content]" = field(default_factory=dict)
    error: RequorumError | None = None
    cleanup: contextlib.ExitStack = field(default_factory=contextlib.ExitStack)


_BACKUPS: dict[tuple[str, str], _Backup] = {}


def read(connection: Connection, path: str, host: str, *, in_full: bool) -> SnapshotEvidence:
    """Read the backup at ``path``. A failure is reported in the result, not raised."""
    try:
        contents = contents_of(connection, path, refresh=True)
        snapshot = reader(connection, path).call(data_dir.read_snapshot, path, host, in_full=in_full)
    except (RequorumError, OSError) as err:
        reason = err.reason if isinstance(err, NotUnpacked) else causes.unknown_of(err)
        return SnapshotEvidence(path=path, host=host, db=reason)
    if not (content := contents.get(path)):
        return snapshot
    return replace(
        snapshot,
        db=snapshot.db if content.has_db else Unknown(code="invalid", unknown="it is a WAL without a db"),
        wal_dir=f"{path}#wal" if content.has_wal else "",
        packing=content.packing,
    )


def with_other_entries(
    snapshots: Sequence[SnapshotEvidence], connection_of: Callable[[str], Connection], *, in_full: bool
) -> list[SnapshotEvidence]:
    """Return ``snapshots`` and every further db or WAL in their archives. ``connection_of`` takes a host's name."""
    result, known = list(snapshots), {(snapshot.host, snapshot.path) for snapshot in snapshots}
    for snapshot in snapshots:
        for path, _ in snapshot.packing.others if snapshot.packing else ():
            if (snapshot.host, path) not in known:
                known.add((snapshot.host, path))
                connection = connection_of(snapshot.host) if snapshot.host else LocalConnection()
                other = read(connection, path, snapshot.host, in_full=in_full)
                result.append(replace(snapshot, path=path, db=other.db, wal_dir=other.wal_dir, packing=other.packing))
    return result


def reader(connection: Connection, path: str) -> Connection:
    """Return a connection on which the survey's readers can open ``path``, a backup's db or WAL directory.

    If the backup cannot be opened, the connection's calls raise the error. One call cannot combine the files of a
    packed backup with other files of its host.
    """
    try:
        contents = contents_of(connection, path)
    except RequorumError as err:
        return UnpackedConnection(connection, {}, err)
    paths: dict[str, str] = {}
    for name, content in contents.items():
        layout = content.layout
        paths |= {name: layout.db, f"{name}#wal": layout.wal_dir, f"{name}#snap": layout.snap_dir}
    return UnpackedConnection(connection, paths) if paths else connection


def local_path(path: str) -> str:
    """Return a path at which any program can open the db or WAL of a backup on this machine."""
    connection = reader(LocalConnection(), path)
    return connection.local_path(path) if isinstance(connection, UnpackedConnection) else path


def file_of(connection: Connection, path: str) -> str:
    """Return the file that contains ``path``, by removing a suffix such as ``#2`` unless it is part of a real name."""
    file = names.without_suffix(path)
    return path if file == path or connection.call(files.check_exists, Path(path)) else file


def contents_of(connection: Connection, path: str, *, refresh: bool = False) -> "dict[str, Content]":
    """Return the unpacked contents of the backup that contains ``path``, or nothing if it is a plain file.

    With ``refresh``, open the file again if it has changed or the last attempt failed. Raises RequorumError on failure.
    """
    host = connection.host if isinstance(connection, Mirror) else connection
    file, new = file_of(host, path), _Backup()
    key = _key(host, file)
    if (backup := _BACKUPS.setdefault(key, new)) is new:
        scope.at_end(lambda: _BACKUPS.pop(key))
    with backup.lock:
        if refresh or not backup.tried:
            try:
                # A stored backup never changes, so its path is all there is to compare.
                probed = Probe(path=file, head=b"", size=0, modified=0) if is_stored(file) else probe(host, file)
                if probed != backup.probed:
                    backup.contents = _unpack(host, probed, backup.cleanup) if probed else {}
                backup.probed, backup.error = probed, None
            except RequorumError as err:
                backup.error = err
            backup.tried = True
        if backup.error:
            raise backup.error
        return backup.contents


def release(connection: Connection, file: str) -> None:
    """Free the unpacked contents of a backup, if any. The next access unpacks it again."""
    host = connection.host if isinstance(connection, Mirror) else connection
    if backup := _BACKUPS.get(_key(host, file)):
        with backup.lock:
            if backup.contents:
                backup.tried, backup.probed, backup.contents = False, None, {}
                backup.cleanup.close()


def _key(host: Connection, file: str) -> tuple[str, str]:
    return "" if host.local else host.name, file


def _download(path: str, identities: Sequence[Path], work: workspace.Workspace) -> "list[Content]":
    from requorum.survey.snapshots import store_access
    from requorum.survey.unpacking import backup, layers

    file, written, origin = store_access.fetch(path, identities, work)
    content = backup.arrange(layers.Unpacker(work, identities).unpack(file), written, work)[0]
    packing = replace(
        content.packing, url=origin.url, cluster_id=origin.cluster_id, request_id=origin.request_id, taken=origin.taken
    )
    return [replace(content, packing=packing)]


def _unpack(host: Connection, probed: Probe, cleanup: contextlib.ExitStack) -> "dict[str, Content]":
    from requorum.survey.unpacking import backup  # imported late, because few surveys need the archive modules

    path, contents = probed.path, []
    try:
        with _UNPACKING, activity.waiting(host.name, lambda: f"unpack {path}"):
            work = workspace.Workspace()
            cleanup.callback(work.close)
            scope.at_end(cleanup.close)
            try:
                identities = scope.current_identities()
                contents = (
                    _download(path, identities, work)
                    if is_stored(path)
                    else backup.unpack(host, probed, identities, work)
                )
            finally:
                if not contents:
                    work.close()
    except CannotUnpack as err:
        raise NotUnpacked(path, err) from err
    except OSError as err:
        problem = f"cannot unpack the file in {workspace.directory()}: {err.strerror or err}"
        advice = "check that the file is readable, or set REQUORUM_STATE_DIR to a writable directory with enough space"
        raise NotUnpacked(path, CannotUnpack("unpack-failed", problem, advice)) from err
    if not contents:
        return {}
    first, others = contents[0], {f"{path}#{number}": content for number, content in enumerate(contents[1:], 2)}
    entries = tuple((name, content.packing.entry) for name, content in others.items())
    return {path: replace(first, packing=replace(first.packing, others=entries)), **others}
