"""Copies, on this machine, of the dbs and WALs of hosts without Python, so that they are read as thoroughly as any other.

A copy is a file without a name, in a directory of mode 0700. The kernel frees it when this process ends, even by SIGKILL. The
readers need paths, so the directory mirrors the host's paths with links into ``/proc``. Nothing that is copied is executed.

macOS has no such links. There a copy has a name, and outlives a SIGKILL until the run is resumed or rolled back.
"""

import contextlib
import dataclasses
import os
import re
import shutil
import tempfile
import threading
import weakref
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Any, ParamSpec, TypeVar

from requorum.errors import RequorumError
from requorum.hosts import timeouts
from requorum.hosts.connection import Connection, Connections
from requorum.hosts.rpc import codec
from requorum.hosts.system import capabilities, commands, files
from requorum.hosts.transfer import BLOCK, Tell

P = ParamSpec("P")
T = TypeVar("T")

ROOM_HINT = "make room there, or set REQUORUM_STATE_DIR to a directory that has room"
_READERS = (
    "requorum.survey.readers.data_dir",
    "requorum.survey.readers.wal",
    "requorum.survey.readers.since_restore",
    "requorum.etcdfiles.mvcc.dbfile",
    "requorum.workbench.build",
)
"""The modules whose functions read only the files that their arguments name."""
_WANTED = re.compile(r"db|[0-9a-f-]+\.(snap|snap\.db|wal|wal\.broken[\w.]*)")
_LIST = 'cd -- "$1" 2>/dev/null || exit 0; echo; exec find -L . -maxdepth 1 -type f -printf "%s %T@ %f\\n"'
"""Prints nothing for a directory that is not there; else an empty line, and then its files."""
_ROW = re.compile(r"(\d{1,15}) (-?\d{1,12}(?:\.\d+)?) (.+)")
_LIST_SECONDS = 60.0


class Unreadable(RequorumError):
    """a host cannot read one of its own files"""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Stamp:
    size: int
    modified: float


class Copies:
    """The copies of one run. They are kept from step to step, until :meth:`close`."""

    def __init__(self) -> None:
        self._mirrors: dict[str, Mirror] = {}
        self._cleanup = contextlib.ExitStack()
        self._gate = threading.Lock()
        weakref.finalize(self, self._cleanup.close)

    def mirror(self, host: Connection, directory: Path, tell: Tell) -> "Mirror":
        """Return the copies of a host, which are kept below ``directory``. The first call empties that directory."""
        with self._gate:
            if not self._mirrors:
                files.remove_made(directory)
                files.make_dir(directory)
                self._cleanup.callback(shutil.rmtree, directory, ignore_errors=True)
            if host.name not in self._mirrors:
                mirror = Mirror(host, directory / f"host-{len(self._mirrors)}", tell)
                self._mirrors[host.name] = self._cleanup.enter_context(contextlib.closing(mirror))
            return self._mirrors[host.name]

    def close(self) -> None:
        """Remove every copy, and the directory."""
        with self._gate:
            self._cleanup.close()
            self._mirrors.clear()


class Mirror:
    """A connection that reads etcd's files from the copies made so far, and passes every other call to its host."""

    local = False
    has_python = True
    why_bare = ""

    def __init__(self, host: Connection, root: Path, tell: Tell) -> None:
        self.name = host.name
        self.host = host
        self.credentials = host.credentials
        self._root = root
        self._tell = tell
        self._files: dict[Path, tuple[_Stamp, IO[bytes]]] = {}
        self._gate = threading.Lock()
        files.make_dir(root)

    def path(self, on_host: str | Path) -> Path:
        """Return where the copy of a host's path is. No path leads out of the mirror."""
        return self._root / os.path.normpath(f"/{on_host}").lstrip("/")

    def copy_directory(self, directory: str) -> None:
        """Copy the dbs, snap files and WAL segments of a directory. Raises Unreadable, RequorumError or OSError."""
        for name, stamp in self._list(directory).items():
            if _WANTED.fullmatch(name):
                self._copy(os.path.join(directory, name), stamp)

    def copy_file(self, path: str | Path) -> Path:
        """Copy one file, and return the path of the copy. Raises Unreadable, RequorumError or OSError."""
        directory, name = os.path.split(path)
        stamp = self._list(directory).get(name)
        if stamp is None:
            raise Unreadable(f"{self.name}: {path}: there is no such file")
        self._copy(str(path), stamp)
        return self.path(path)

    @contextlib.contextmanager
    def unnamed_file(self) -> Iterator[tuple[IO[bytes], str]]:
        """Yield an empty file that is as private as a copy, and a path that opens it."""
        with _private_file(self._root) as file:
            yield file, _path_of(file)

    def _list(self, directory: str) -> dict[str, _Stamp]:
        try:
            listing = self.host.call(commands.run, ["sh", "-c", _LIST, "sh", directory], seconds=_LIST_SECONDS).out
        except commands.ProgramError as err:
            raise Unreadable(f"{self.name}: {directory} cannot be listed: {err}") from err
        if listing:
            self.path(directory).mkdir(mode=0o700, parents=True, exist_ok=True)
        rows = filter(None, map(_ROW.fullmatch, listing.splitlines()))
        return {row[3]: _Stamp(size=int(row[1]), modified=float(row[2])) for row in rows}

    def _copy(self, path: str, stamp: _Stamp) -> None:
        """Copy a file, unless its copy is still current."""
        link = self.path(path)
        with self._gate:
            if link in self._files:
                if self._files[link][0] == stamp:
                    return
                self._files.pop(link)[1].close()
                link.unlink()
            if (free := files.free_bytes(self._root)) < stamp.size:
                raise RequorumError(
                    f"no room on this machine for a copy of {self.name}:{path}: {stamp.size} bytes needed, {free} free in "
                    f"{self._root.parent}",
                    code="no-space",
                    hint=ROOM_HINT,
                )
            with contextlib.ExitStack() as on_error:
                file = on_error.enter_context(_private_file(self._root))
                self._download(path, stamp.size, file)
                os.utime(file.fileno(), (stamp.modified, stamp.modified))
                link.symlink_to(_path_of(file))
                on_error.pop_all()
            self._files[link] = stamp, file

    def _download(self, path: str, size: int, file: IO[bytes]) -> None:
        try:
            with self.host.read_from(path, 0) as stream:
                while block := stream.read(BLOCK):
                    if file.tell() + len(block) > size:
                        raise RequorumError(f"{self.name}: {path} grew while it was copied")
                    if block == bytes(len(block)):
                        file.seek(len(block), os.SEEK_CUR)  # most of a WAL's last segment is preallocated
                    else:
                        file.write(block)
                    self._tell(self.name, file.tell(), size)
            if file.tell() < size:
                raise RequorumError(f"{self.name}: {path} broke off at {file.tell()} of {size} bytes")
        except RequorumError:
            self._require_readable(path, size)
            raise
        file.truncate(size)
        file.flush()

    def _require_readable(self, path: str, size: int) -> None:
        """Tell a failing disk from a failed transfer: only the first says something about the file."""
        try:
            self.host.call(commands.run, ["cksum", "--", path], seconds=timeouts.seconds_for(size))
        except commands.ProgramError as err:
            raise Unreadable(f"{self.name}: {path} cannot be read: {err}") from err

    def call(self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Run a reader here, on the copies. Its result and its errors name the host's paths."""
        reads = function.__module__ in _READERS or function is commands.stamp_of
        if not reads or timeouts.is_composite(function):
            return self.host.call(function, *args, **kwargs)
        try:
            result: T = _mapped(function(*_mapped(args, self._to_copy), **kwargs), self._to_host)
        except Exception as err:
            codec.raise_error(_mapped(codec.encode_error(err), self._to_host))
        return result

    def _to_copy(self, text: str) -> str:
        return str(self.path(text)) if text.startswith("/") else text

    def _to_host(self, text: str) -> str:
        return text.replace(str(self._root), "")

    def read_from(self, path: str, offset: int) -> "contextlib.AbstractContextManager[IO[bytes]]":
        """Read the host's file."""
        return self.host.read_from(path, offset)

    def append_to(self, path: str) -> "contextlib.AbstractContextManager[IO[bytes]]":
        """Append to the host's file."""
        return self.host.append_to(path)

    def hold(self, path: str) -> None:
        """Take the host's lock."""
        self.host.hold(path)

    def close(self) -> None:
        """Free the copies. The connection to the host stays open."""
        while self._files:
            self._files.popitem()[1][1].close()


class Mirrored(Connections):
    """The same connections, with a mirror in place of some hosts."""

    def __init__(self, connections: Connections, mirrors: Mapping[str, Mirror]) -> None:
        super().__init__({})
        self._connections = connections
        self._mirrors = mirrors

    def __getitem__(self, name: str) -> Connection:
        return self._mirrors.get(name) or self._connections[name]

    def names(self) -> list[str]:
        """Return every host."""
        return self._connections.names()


def _private_file(directory: Path) -> IO[bytes]:
    """Create a file of mode 0600 that is removed when it is closed."""
    if capabilities.has_proc():
        return tempfile.TemporaryFile(dir=directory)
    return tempfile.NamedTemporaryFile(dir=directory)


def _path_of(file: IO[bytes]) -> str:
    """Return a path that also opens the file in a fork, which closes the descriptors that it inherits."""
    return f"/proc/{os.readlink('/proc/self')}/fd/{file.fileno()}" if capabilities.has_proc() else file.name


def _mapped(value: Any, change: Callable[[str], str]) -> Any:
    """Return a value with ``change`` applied to each of its strings and paths."""
    if isinstance(value, str):
        return change(value)
    if isinstance(value, Path):
        return Path(change(str(value)))
    if isinstance(value, list | tuple):
        return type(value)(_mapped(item, change) for item in value)
    if isinstance(value, dict):
        return {key: _mapped(item, change) for key, item in value.items()}
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return type(value)(
            **_mapped({item.name: getattr(value, item.name) for item in dataclasses.fields(value)}, change)
        )
    return value
