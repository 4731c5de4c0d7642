"""Bring the dbs and WALs that a salvage reads to this machine."""

import contextlib
import os
from pathlib import Path

from requorum.etcdfiles.wal import waldir
from requorum.hosts import activity
from requorum.hosts.connection import Connection, Connections, LocalConnection
from requorum.survey.member.copies import Mirror
from requorum.survey.snapshots import access
from requorum.survey.unpacking.connection import UnpackedConnection
from requorum.survey.unpacking.workspace import Workspace


class Inputs:
    """Private copies of the hosts' files, which last until ``cleanup`` closes. Local files are read in place."""

    def __init__(self, connections: Connections | None, cleanup: contextlib.ExitStack) -> None:
        self._connections, self._cleanup = connections, cleanup
        self._mirrors: dict[str, Mirror] = {}
        self.root = cleanup.enter_context(contextlib.closing(Workspace())).root

    def connection(self, host: str) -> Connection:
        """Return the connection to a host, or to this machine for an empty name."""
        return self._connections[host] if host and self._connections is not None else LocalConnection()

    def reader(self, host: str, path: str, *, backup: bool, wal: bool) -> Connection:
        """Return a connection that reads a db or WAL on this machine. Raises RequorumError or OSError."""
        connection = self.connection(host)
        connection = access.reader(connection, path) if backup else connection
        if connection.local or isinstance(connection, UnpackedConnection):
            return connection
        mirror = connection if isinstance(connection, Mirror) else self._mirror(connection)
        with activity.waiting(host, lambda: f"copy {path} for a salvage"):
            if wal:
                mirror.copy_directory(os.path.dirname(path) if waldir.is_broken_copy(path) else path)
            else:
                mirror.copy_file(path)
        return mirror

    def fetch(self, host: str, path: str, *, backup: bool, wal: bool = False) -> Path:
        """Return the local path of a db or WAL. Raises RequorumError or OSError."""
        reader = self.reader(host, path, backup=backup, wal=wal)
        if isinstance(reader, UnpackedConnection):
            return Path(reader.local_path(path))
        return reader.path(path) if isinstance(reader, Mirror) else Path(path)

    def _mirror(self, host: Connection) -> Mirror:
        if host.name not in self._mirrors:
            mirror = Mirror(host, self.root / f"host-{len(self._mirrors)}", lambda *_: None)
            self._mirrors[host.name] = self._cleanup.enter_context(contextlib.closing(mirror))
        return self._mirrors[host.name]
