"""Present the unpacked files of a backup under the backup's own path."""

import contextlib
import os
from collections.abc import Callable, Mapping
from typing import IO, ParamSpec, TypeVar

from requorum.datafiles.copies import map_strings
from requorum.errors import RequorumError
from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.rpc import codec

P = ParamSpec("P")
T = TypeVar("T")


class UnpackedConnection(LocalConnection):
    """A connection that runs a call on this machine if it names an unpacked file, and otherwise on the backup's host.

    ``paths`` maps the backup's paths to local ones. If the backup could not be opened, every call raises ``error``.
    """

    local = False  # other connections cannot open the backup's paths

    def __init__(self, host: Connection, paths: Mapping[str, str], error: RequorumError | None = None) -> None:
        super().__init__(f"{host.name} (unpacked backup)")
        self._host, self._paths, self._error = host, paths, error

    def local_path(self, path: str) -> str:
        """Return the unpacked copy of a db, WAL directory or WAL file. Other text is returned unchanged."""
        if self._error:
            raise self._error
        directory, name = os.path.split(path)
        return os.path.join(self._paths[directory], name) if directory in self._paths else self._paths.get(path, path)

    def _backup_paths(self, text: str) -> str:
        for path, local in self._paths.items():
            text = text.replace(local, path)
        return text

    def call(self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Call ``function``. Results and errors contain the backup's paths, not the local ones."""
        local_args, local_kwargs = map_strings((args, kwargs), self.local_path)
        if (local_args, local_kwargs) == (args, kwargs):
            return self._host.call(function, *args, **kwargs)
        try:
            result: T = map_strings(function(*local_args, **local_kwargs), self._backup_paths)
        except Exception as err:
            codec.raise_error(map_strings(codec.encode_error(err), self._backup_paths))
        return result

    def read_from(self, path: str, offset: int) -> "contextlib.AbstractContextManager[IO[bytes]]":  # type: ignore[override]
        """Open an unpacked file for reading, starting at byte ``offset``."""
        return super().read_from(self.local_path(path), offset)
