"""The one object through which a command opens dbs, WALs and backups.

A plain file is read on its host. A packed one is unpacked on this machine, once, but keeps its own path, so that any
process can open it again. ``PATH`` is the newest db in an archive, ``PATH#2`` is the next, and ``PATH#wal`` and
``PATH#2#wal`` are their WAL directories. A stored backup has the path ``NAME/ID``, and is downloaded first.
``NAME/ID/archive-LAST`` is the WAL that the archive has after it.

Every command imports this module, so it must load quickly.
"""

import contextlib
import copy
import os
import threading
import weakref
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, Self, cast

from requorum.base import interfaces
from requorum.base.errors import RequorumError, UsageError
from requorum.etcd.wal import waldir
from requorum.hosts import activity
from requorum.hosts.connection import Connection, Connections, LocalConnection
from requorum.hosts.location import origin_of, parse_archive_path
from requorum.hosts.system import files, processes
from requorum.survey.datafiles import copies, workspace
from requorum.survey.datafiles.copies import Copies, Mirror
from requorum.survey.datafiles.failures import CannotUnpack, NotUnpacked
from requorum.survey.datafiles.formats import Probe, probe
from requorum.survey.datafiles.unpacking import names
from requorum.survey.datafiles.workspace import UnpackedConnection, Workspace

if TYPE_CHECKING:
    from requorum.inventory.backups import Signing, StoreSettings
    from requorum.survey.datafiles.unpacking.backup import Content

MAX_UNPACKING = 4
"""The limit on backups that are unpacked at once, which bounds the decoders' memory."""


@dataclass(slots=True)
class _Backup:
    """The result of the last attempt to open a file. ``contents`` is keyed by path, and empty for a plain file."""

    lock: threading.Lock = field(default_factory=threading.Lock)
    tried: bool = False
    probed: Probe | None = None
    contents: "dict[str, Content]" = field(default_factory=dict)
    error: RequorumError | None = None
    cleanup: contextlib.ExitStack = field(default_factory=contextlib.ExitStack)


class DataFiles:
    """The files of one cluster, its stores and its age identities. Any thread may use it.

    Everything that it brings to this machine is private, and is removed when it closes.

    ``allowed_unsigned`` has the stored backups that may be opened without a valid signature. With None, the caller
    asks for such a backup only if the operator has named it. ``trusts_records`` says whether a plan may take the
    revision that the WAL archive has recorded.
    """

    def __init__(self, identities: Sequence[Path] = ()) -> None:
        require_file_names(identities)
        self.identities = tuple(map(Path, identities))
        self.connections: Connections | None = None
        self.allowed_unsigned: set[str] | None = None
        self.trusts_records = True
        self._mirrors: Mapping[str, Mirror] = {}
        self._backups: dict[tuple[str, str], _Backup] = {}
        self._clients: dict[StoreSettings, interfaces.stores.Client] = {}
        self._signing: Signing | None = None
        self._salvaged: dict[str, str] = {}
        self._secrets: dict[str, dict[str, interfaces.stores.Saved]] = {}
        self._opening_secrets = threading.Lock()
        self._originals: dict[str, str] = {}
        self._copies = Copies()
        self._unpacking = threading.Semaphore(MAX_UNPACKING)
        self._cleanup = contextlib.ExitStack()
        self._viewed: DataFiles | None = None
        weakref.finalize(self, self._cleanup.close)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Remove every unpacked backup, copy and salvaged db."""
        self._copies.close()
        self._cleanup.close()
        self._backups.clear()
        self._salvaged.clear()
        self._secrets.clear()

    def attach(self, connections: Connections) -> Self:
        """Reach hosts through ``connections``, and become what :func:`files_of` returns for them."""
        self.connections = connections
        connections.files = self
        return self

    def through(self, mirrors: Mapping[str, Mirror]) -> "DataFiles":
        """Return a view of the same files that reads the hosts in ``mirrors`` from their local copies."""
        view = copy.copy(self)
        view._mirrors, view._viewed = mirrors, self  # the reference keeps the files from being finalized
        return view

    @contextlib.contextmanager
    def with_own_copies(self) -> Iterator["DataFiles"]:
        """Yield a view of the same files. It makes its own copies of the hosts' files, and frees them afterward."""
        view = self.through(self._mirrors)
        with contextlib.closing(Copies()) as view._copies:
            yield view

    # Hosts and stores

    @property
    def hosts(self) -> list[str]:
        """The names of the hosts."""
        return self.connections.names() if self.connections else []

    def host(self, name: str) -> Connection:
        """Return the connection to a host. An empty name stands for this machine, as does its own host name."""
        if name in self._mirrors:
            return self._mirrors[name]
        if self.connections is None or not name or (name not in self.hosts and name == os.uname().nodename):
            return LocalConnection()
        return self.connections[name]

    def stores(self, settings: "Sequence[StoreSettings]", *, refresh: bool = False) -> "interfaces.stores.Stores":
        """Return some stores, and download from them from now on. With ``refresh``, they are listed again."""
        # An older plan, or one from a host, names no signers. Those that this command has learned still apply.
        self._signing = self._signing or next((store.signing for store in settings if store.signing), None)
        settings = [replace(store, signing=self._signing) for store in settings]
        clients = [
            self._clients.setdefault(store, interfaces.stores.Client(store, self.connections)) for store in settings
        ]
        for client in clients if refresh else ():
            client.forget()
        return interfaces.stores.Stores(clients)

    @property
    def responsive_stores(self) -> "list[StoreSettings]":
        """The stores that are used for downloads, without those that have timed out."""
        return [settings for settings, client in self._clients.items() if not client.abandoned]

    def trust(self, signing: "Signing | None") -> None:
        """Use the inventory's signers, if it has any. A plan's may have been removed since, or come from a host."""
        if signing and signing != self._signing:
            self._signing, known = signing, [*self._clients]
            self._clients.clear()
            self.stores(known)

    def peer_urls_in(self, backup: str) -> dict[int, tuple[str, ...]]:
        """Return each member's peer URLs by its ID, as the manifest of the stored backup ``NAME/ID`` has them."""
        return self.stores([*self._clients]).peer_urls_in(backup)

    def secrets(self, backup: str) -> "dict[str, interfaces.stores.Saved]":
        """Return the hosts' files in the stored backup ``NAME/ID``. They stay in memory. Raises RequorumError."""
        with self._opening_secrets:
            if backup not in self._secrets:
                try:
                    with contextlib.closing(Workspace()) as work:
                        self._secrets[backup] = self.stores([*self._clients]).secrets(backup, self.identities, work)
                except CannotUnpack as err:
                    raise NotUnpacked(f"the keys in {backup}", err) from err
            return self._secrets[backup]

    # Reading a file where it is

    def open(self, host: str, path: str) -> Connection:
        """Return a connection on which the survey's readers can open ``path``, a db or WAL directory of a host."""
        return self.reader(self.host(host), path)

    def reader(self, host: Connection, path: str) -> Connection:
        """Like :meth:`open`. If a backup cannot be opened, the connection's calls raise the error.

        One call cannot combine the files of a packed backup with other files of its host.
        """
        try:
            contents = self.contents(host, path)
        except RequorumError as err:
            return UnpackedConnection(host, {}, err)
        paths: dict[str, str] = {}
        for name, content in contents.items():
            layout = content.layout
            if content.archived and content.log:
                found = content.archived if self.trusts_records else replace(content.archived, headers=())
                return interfaces.stores.ArchiveConnection(host, name, layout.wal_dir, content.log, found)
            paths |= {name: layout.db, f"{name}#wal": layout.wal_dir, f"{name}#snap": layout.snap_dir}
        return UnpackedConnection(host, paths) if paths else host

    def contents(self, host: Connection, path: str, *, refresh: bool = False) -> "dict[str, Content]":
        """Return the unpacked contents of the backup that contains ``path``, or nothing if it is a plain file.

        With ``refresh``, open the file again if it has changed or the last attempt failed. Raises RequorumError.
        """
        host = _direct(host)
        file = _file_of(host, path)
        backup = self._backups.setdefault(_key(host, file), _Backup())
        with backup.lock:
            if refresh or not backup.tried:
                try:
                    # A stored backup never changes, so its path is all there is to compare.
                    in_store = origin_of(file) != "file"
                    probed = Probe(path=file, head=b"", size=0, modified=0) if in_store else probe(host, file)
                    if probed != backup.probed:
                        backup.contents = self._unpack(host, probed, backup.cleanup) if probed else {}
                    backup.probed, backup.error = probed, None
                except RequorumError as err:
                    backup.error = err
                backup.tried = True
            if backup.error:
                raise backup.error
            return backup.contents

    def release(self, host: Connection, file: str) -> None:
        """Free the unpacked contents of a backup, if any. The next access unpacks it again."""
        if backup := self._backups.get(_key(_direct(host), file)):
            with backup.lock:
                if backup.contents:
                    backup.tried, backup.probed, backup.contents = False, None, {}
                    backup.cleanup.close()

    def _unpack(self, host: Connection, probed: Probe, cleanup: contextlib.ExitStack) -> "dict[str, Content]":
        from requorum.survey.datafiles.unpacking import (
            backup,  # imported late, because few surveys need the archive modules
        )

        path, contents = probed.path, []
        try:
            with self._unpacking, activity.waiting(host.name, lambda: f"unpack {path}"):
                work = cleanup.enter_context(contextlib.closing(Workspace()))
                self._cleanup.callback(cleanup.close)
                try:
                    if origin_of(path) == "stored-backup":
                        named = self.allowed_unsigned is None or path in self.allowed_unsigned
                        contents = [self.stores([*self._clients]).download(path, self.identities, work, named=named)]
                    elif origin_of(path) == "archive":
                        archive = parse_archive_path(path)
                        contents = [self.stores([*self._clients]).download_archive(*archive, self.identities, work)]
                    else:
                        contents = backup.unpack(host, probed, self.identities, work)
                finally:
                    if not contents:
                        work.close()
        except CannotUnpack as err:
            raise NotUnpacked(path, err) from err
        except OSError as err:
            problem = f"cannot unpack the file in {workspace.directory()}: {err.strerror or err}"
            advice = (
                "check that the file is readable, or set REQUORUM_STATE_DIR to a writable directory with enough space"
            )
            raise NotUnpacked(path, CannotUnpack("unpack-failed", problem, advice)) from err
        if not contents:
            return {}
        first, others = contents[0], {f"{path}#{number}": content for number, content in enumerate(contents[1:], 2)}
        entries = tuple((name, content.packing.entry) for name, content in others.items())
        result = {path: replace(first, packing=replace(first.packing, others=entries)), **others}
        for name, content in result.items():
            layout, shown = content.layout, label(host, name)
            self._originals |= {layout.data_dir: shown, f"{layout.data_dir}/": f"{shown}#", layout.db: shown}
            self._originals |= {layout.wal_dir: shown} if content.archived else {}
        return result

    # Bringing a file to this machine

    def local_reader(self, host: Connection, path: str, *, wal: bool = False) -> Connection:
        """Return a connection that reads a db or WAL on this machine, where it does not change.

        A file that is remote, or that etcd is writing to, is copied. Raises RequorumError or OSError.
        """
        reader = self.reader(host, path)
        if isinstance(reader, UnpackedConnection):
            return reader
        directory = path if wal and not waldir.is_wal_file(path) else os.path.dirname(path)
        in_use = is_in_use(host, directory) if wal else _is_db_in_use(host, path)
        if host.local and not in_use:
            return host
        mirror = self.mirror(host)
        with activity.waiting(host.name, lambda: f"copy {path}"):
            if wal:
                mirror.copy_directory(directory, in_use=in_use)
            elif in_use:
                mirror.copy_db_in_use(path)
            else:
                mirror.copy_file(path)
        return mirror

    def local_path(self, host: Connection, path: str, *, wal: bool = False) -> Path:
        """Return a path at which any program can read a db or WAL. See :meth:`local_reader`."""
        reader = self.local_reader(host, path, wal=wal)
        if isinstance(reader, UnpackedConnection):
            return Path(reader.local_path(path))
        return reader.path(path) if isinstance(reader, Mirror) else Path(path)

    def mirror(self, host: Connection) -> Mirror:
        """Return the local copies of a host's files."""
        if isinstance(host, Mirror):
            return host
        if (mirror := self._copies.get(host)) is None:
            mirror = self._copies.mirror(host, self._copies.directory or self.workspace().root / "hosts")
            self._originals[f"{mirror.path('/')}/"] = label(host, "/")
        return mirror

    def workspace(self) -> Workspace:
        """Return a new private directory."""
        return self._cleanup.enter_context(contextlib.closing(Workspace()))

    def as_given(self, text: str) -> str:
        """Replace the paths of local copies in a message with the names of their originals."""
        for path, name in reversed([*self._originals.items()]):  # a copy is made before it is unpacked
            text = text.replace(path, name)
        return text

    # Salvaged dbs

    def keep_salvaged(self, path: Path, sha256: str) -> str:
        """Move a salvaged db to a private file, and return that file's path. Raises CannotUnpack or OSError."""
        if sha256 not in self._salvaged:
            with path.open("rb") as file:
                kept = self.workspace().store(workspace.blocks_of(file), any_content=True)
            self._salvaged[sha256] = copies.path_of(kept)
        path.unlink()
        return self._salvaged[sha256]

    def salvaged(self, sha256: str) -> str:
        """Return the path of a db that a survey of these files salvaged. Raises RequorumError if there is none."""
        if sha256 not in self._salvaged:
            raise RequorumError("the salvaged db is no longer on this machine")
        return self._salvaged[sha256]


def files_of(connections: Connections) -> DataFiles:
    """Return the files that are opened through some connections. They close together."""
    return connections.files if isinstance(connections.files, DataFiles) else DataFiles().attach(connections)


def as_archive(reader: Connection) -> "interfaces.stores.ArchiveConnection | None":
    """Return the reader of a WAL if that is an opened archive."""
    if not (isinstance(reader, UnpackedConnection) and reader.is_archive):
        return None
    return cast("interfaces.stores.ArchiveConnection", reader)


def require_file_names(identities: Sequence[Path]) -> None:
    """Raise UsageError if an identity is a key instead of a file name, because messages would reveal it."""
    if any(mark in str(path) for path in identities for mark in ("AGE-SECRET-KEY-", "PRIVATE KEY-----")):
        raise UsageError("--identity and REQUORUM_IDENTITY take a file name, not the key itself")


def label(host: Connection, path: Path | str) -> str:
    """Return a path as the operator would name it."""
    return str(path) if host.local else f"{host.name}:{path}"


def is_in_use(host: Connection, directory: str) -> bool:
    """Return whether etcd may be writing to the files in a directory."""
    return bool(host.call(processes.find_holders, [Path(directory)]))


def _is_db_in_use(host: Connection, path: str) -> bool:
    directory, name = os.path.split(os.path.realpath(path) if host.local else path)
    return name == "db" and is_in_use(host, directory)


def _direct(host: Connection) -> Connection:
    return host.host if isinstance(host, Mirror) else host


def _key(host: Connection, file: str) -> tuple[str, str]:
    return "" if host.local else host.name, file


def _file_of(host: Connection, path: str) -> str:
    """Return the file that contains ``path``, by removing a suffix such as ``#2`` unless it is part of a real name."""
    file = names.without_suffix(path)
    return path if file == path or host.call(files.check_exists, Path(path)) else file
