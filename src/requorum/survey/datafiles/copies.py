"""Copy the dbs and WALs of hosts to this machine, for a command that needs them here or a host without Python.

Each copy is an unlinked file in a directory with mode 0700. The kernel frees it when this process exits, even on
SIGKILL. The readers need paths, so the directory mirrors the host's paths with symlinks into ``/proc``. Copied files
are never executed.

macOS has no ``/proc``, so it uses named files. After a SIGKILL, they remain until the run is resumed or rolled back.
"""

import contextlib
import dataclasses
import os
import re
import shutil
import tempfile
import threading
import weakref
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Any, ParamSpec, TypeVar

from requorum.base.errors import RequorumError
from requorum.base.runtime.polling import attempts
from requorum.base.shell import shell_scripts
from requorum.etcd.mvcc import live_db
from requorum.hosts import timeouts
from requorum.hosts.connection import Connection
from requorum.hosts.rpc import codec
from requorum.hosts.system import capabilities, commands, files
from requorum.hosts.transfer import BLOCK_BYTES, ProgressCallback

P = ParamSpec("P")
T = TypeVar("T")

NO_SPACE_HINT = "free up space on this machine, or set REQUORUM_STATE_DIR to a directory with enough space"
_READERS = (
    "requorum.survey.readers.data_dir",
    "requorum.survey.readers.wal",
    "requorum.survey.readers.bases",
    "requorum.survey.readers.leased_keys",
    "requorum.survey.readers.lost_keys",
    "requorum.survey.readers.originals",
    "requorum.survey.readers.since_restore",
    "requorum.etcd.mvcc.dbfile",
    "requorum.runs.workbench.build",
)
"""The modules whose functions can run on local copies, because they read only the paths passed as arguments."""
_ETCD_FILE = re.compile(r"db|[0-9a-f-]+\.(snap|snap\.db|wal|wal\.broken[\w.]*)")
_ROW = re.compile(r"(\d{1,15}) (-?\d{1,12}(?:\.\d+)?) (.+)")
_LIST_SECONDS = 60.0
_RETRY_SECONDS = 30
_META_BYTES = (64 << 10) + 128
"""Enough to include both meta pages, whatever the page size."""
_MAX_GROWTH_BYTES = 1 << 30


class Unreadable(RequorumError):
    """A file is missing or unreadable on its host. This exception does not indicate a failed transfer."""


@dataclass(frozen=True, slots=True, kw_only=True)
class _Stamp:
    size: int
    modified: float


class Copies:
    """The local copies of some hosts' files, in ``directory``. They are kept until :meth:`close` is called."""

    def __init__(self) -> None:
        self.directory: Path | None = None
        self._mirrors: dict[str, Mirror] = {}
        self._cleanup = contextlib.ExitStack()
        self._lock = threading.Lock()
        weakref.finalize(self, self._cleanup.close)

    def get(self, host: Connection) -> "Mirror | None":
        """Return a host's :class:`Mirror`, if it has one."""
        return self._mirrors.get(host.name)

    def mirror(self, host: Connection, directory: Path, on_progress: ProgressCallback = lambda *_: None) -> "Mirror":
        """Return a host's :class:`Mirror`, and create it if needed. The first call empties ``directory``."""
        with self._lock:
            if not self._mirrors:
                files.remove_created(directory)
                files.make_dir(directory)
                self.directory = directory
                self._cleanup.callback(shutil.rmtree, directory, ignore_errors=True)
            if host.name not in self._mirrors:
                mirror = Mirror(host, directory / self._name_for(host), on_progress)
                self._mirrors[host.name] = self._cleanup.enter_context(contextlib.closing(mirror))
            return self._mirrors[host.name]

    def _name_for(self, host: Connection) -> str:
        """Return a host's directory name. A survey of the copies names each member after it."""
        plain = re.fullmatch(r"\w[\w.-]{0,99}", host.name, re.ASCII)
        return host.name if plain else f"@{len(self._mirrors)}"

    def close(self) -> None:
        """Remove all copies and their directory."""
        with self._lock:
            self._cleanup.close()
            self._mirrors.clear()


class Mirror:
    """A connection that reads etcd's files from local copies and forwards all other calls to the host."""

    local = False
    has_python = True
    python_rejection = ""

    def __init__(self, host: Connection, root: Path, on_progress: ProgressCallback) -> None:
        self.name = host.name
        self.host = host
        self.credentials = host.credentials
        self._root = root
        self._on_progress = on_progress
        self._files: dict[Path, tuple[_Stamp, IO[bytes]]] = {}
        self._lock = threading.Lock()
        files.make_dir(root)

    def path(self, on_host: str | Path) -> Path:
        """Map a path on the host to the path of its local copy. The result cannot escape the directory of copies."""
        return self._root / os.path.normpath(f"/{on_host}").lstrip("/")

    def copy_directory(self, directory: str, *, in_use: bool = False, skip: str = "") -> None:
        """Copy the dbs, .snap files and WAL segments in one of the host's directories to this machine.

        With ``in_use``, etcd may be changing them. The file ``skip`` is left out. Raises Unreadable if the host
        cannot read the files, and RequorumError or OSError if copying fails.
        """
        stamps = {name: stamp for name, stamp in self._list(directory).items() if _ETCD_FILE.fullmatch(name)}
        for name in sorted(stamps.keys() - {skip}):
            path = os.path.join(directory, name)
            try:
                self._copy(path, stamps[name], in_use=in_use)
            except (RequorumError, OSError):
                purged = in_use and name != max(stamps) and not self.host.call(files.check_exists, Path(path))
                if not purged:
                    raise

    def copy_file(self, path: str | Path, *, in_use: bool = False) -> Path:
        """Copy a file from the host to this machine, and return the local path.

        Raises Unreadable if the host cannot read the file, and RequorumError or OSError if copying fails.
        """
        directory, name = os.path.split(path)
        stamp = self._list(directory).get(name)
        if stamp is None:
            raise Unreadable(f"{self.name}: {path}: no such file")
        self._copy(str(path), stamp, in_use=in_use)
        return self.path(path)

    def copy_db_in_use(self, path: str) -> None:
        """Copy a db as it was at one commit, although etcd is writing to it. Raises RequorumError or OSError."""
        host = self.host
        for _ in attempts(_RETRY_SECONDS, 0.2):
            head = host.call(files.read_head, Path(path), _META_BYTES)
            hot = host.call(live_db.read_hot_pages, path) if host.has_python else None
            link = self.copy_file(path, in_use=True)
            if host.call(files.read_head, Path(path), _META_BYTES) == head:
                return
            if hot and host.call(live_db.generation, path) == hot[0]:
                for offset, page in hot[1]:
                    os.pwrite(self._files[link][1].fileno(), page, offset)
                return
        raise RequorumError(
            f"{self.name}: etcd changes {path} faster than it can be copied",
            hint="use the source `live`, which takes a snapshot",
        )

    @contextlib.contextmanager
    def unnamed_file(self) -> Iterator[tuple[IO[bytes], str]]:
        """Yield an empty, private temporary file and a path through which it can be opened."""
        with private_file(self._root) as file:
            yield file, path_of(file)

    def _list(self, directory: str) -> dict[str, _Stamp]:
        script = shell_scripts.load("survey/datafiles/scripts/list_files.sh")
        try:
            listing = self.host.call(commands.run, ["sh", "-c", script, "sh", directory], seconds=_LIST_SECONDS).out
        except commands.ProgramError as err:
            raise Unreadable(f"{self.name}: {directory} cannot be listed: {err}") from err
        if listing:
            self.path(directory).mkdir(mode=0o700, parents=True, exist_ok=True)
        rows = filter(None, map(_ROW.fullmatch, listing.splitlines()))
        return {row[3]: _Stamp(size=int(row[1]), modified=float(row[2])) for row in rows}

    def _copy(self, path: str, stamp: _Stamp, *, in_use: bool) -> None:
        """Download a file, unless it is idle and the local copy already has the same size and modification time."""
        link = self.path(path)
        with self._lock:
            if link in self._files:
                if self._files[link][0] == stamp and not in_use:
                    return
                self._files.pop(link)[1].close()
                link.unlink()
            if (free := files.measure_free_space(self._root)) < stamp.size:
                raise RequorumError(
                    f"not enough space on this machine to copy {self.name}:{path}: {stamp.size} bytes needed, "
                    f"{free} free in {self._root.parent}",
                    code="no-space",
                    hint=NO_SPACE_HINT,
                )
            with contextlib.ExitStack() as on_error:
                file = on_error.enter_context(private_file(self._root))
                self._download(path, stamp.size, file, in_use=in_use)
                os.utime(file.fileno(), (stamp.modified, stamp.modified))
                link.symlink_to(path_of(file))
                on_error.pop_all()
            self._files[link] = stamp, file

    def _download(self, path: str, size: int, file: IO[bytes], *, in_use: bool) -> None:
        """Write a file of ``size`` bytes. If it is in use, etcd may extend it, or cut off its preallocated end."""
        least, most = (0, size + _MAX_GROWTH_BYTES) if in_use else (size, size)
        try:
            with self.host.read_from(path, 0) as stream:
                while block := stream.read(BLOCK_BYTES):
                    if file.tell() + len(block) > most:
                        raise RequorumError(f"{self.name}: {path} grew while it was being copied")
                    if block == bytes(len(block)):
                        file.seek(len(block), os.SEEK_CUR)  # most of a WAL's last segment is preallocated
                    else:
                        file.write(block)
                    self._on_progress(self.name, file.tell(), size)
            if file.tell() < least:
                raise RequorumError(f"{self.name}: the transfer of {path} stopped after {file.tell()} of {size} bytes")
        except RequorumError:
            self._require_readable(path, size)
            raise
        file.truncate(file.tell())
        file.flush()

    def _require_readable(self, path: str, size: int) -> None:
        """Raise Unreadable if the file cannot be read on the host itself.

        This distinguishes a failing disk from a failed transfer.
        """
        try:
            argv = ["sh", "-c", 'cat -- "$1" > /dev/null', "sh", path]  # cksum ignores read errors in coreutils 9.1
            self.host.call(commands.run, argv, seconds=timeouts.timeout_for_size(size))
        except commands.ProgramError as err:
            raise Unreadable(f"{self.name}: {path} cannot be read: {err}") from err

    def call(self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Call ``function``, either on this machine or on the host.

        A function that only reads etcd's files runs here, on the local copies. Any other function runs on the host.
        Results and errors contain the host's paths, not the local ones.
        """
        is_reader = function.__module__ in _READERS or function is commands.read_file_stamp
        if not is_reader or timeouts.is_composite(function):
            return self.host.call(function, *args, **kwargs)
        try:
            result: T = map_strings(function(*map_strings(args, self._to_copy), **kwargs), self._to_host)
        except Exception as err:
            codec.raise_error(map_strings(codec.encode_error(err), self._to_host))
        return result

    def _to_copy(self, text: str) -> str:
        return str(self.path(text)) if text.startswith("/") else text

    def _to_host(self, text: str) -> str:
        return text.replace(str(self._root), "")

    def read_from(self, path: str, offset: int) -> "contextlib.AbstractContextManager[IO[bytes]]":
        """Open a file on the host for reading, starting at ``offset``."""
        return self.host.read_from(path, offset)

    def append_to(self, path: str) -> "contextlib.AbstractContextManager[IO[bytes]]":
        """Open a file on the host for appending."""
        return self.host.append_to(path)

    def hold(self, path: str) -> None:
        """Acquire the lock at ``path`` on the host."""
        self.host.hold(path)

    def close(self) -> None:
        """Delete the local copies of the host's files. The connection to the host stays open."""
        while self._files:
            self._files.popitem()[1][1].close()


def private_file(directory: Path) -> IO[bytes]:
    """Create a file of mode 0600 that is removed when it is closed."""
    if capabilities.has_proc():
        return tempfile.TemporaryFile(dir=directory)
    return tempfile.NamedTemporaryFile(dir=directory)


def memory_file() -> IO[bytes]:
    """Create a file that is on no disk. Raises OSError if this system has no such files."""
    import ctypes  # the Python in requorum's packages is built against an old C library, and lacks os.memfd_create

    create = getattr(ctypes.CDLL(None), "memfd_create", None) if capabilities.has_proc() else None
    close_on_exec = 1
    if create is None or (fd := create(b"requorum", close_on_exec)) < 0:
        raise OSError("cannot create a file in memory")
    return open(fd, "wb")


def path_of(file: IO[bytes]) -> str:
    """Return a path to the open file that also works in a forked child that has closed its inherited descriptors."""
    return f"/proc/{os.readlink('/proc/self')}/fd/{file.fileno()}" if capabilities.has_proc() else file.name


def map_strings(value: Any, convert: Callable[[str], str]) -> Any:
    """Return ``value`` with ``convert`` applied recursively to each string and path in it."""
    if isinstance(value, str):
        return convert(value)
    if isinstance(value, Path):
        return Path(convert(str(value)))
    if isinstance(value, list | tuple):
        make = getattr(value, "_make", type(value))  # a named tuple takes its items as separate arguments
        return make(map_strings(item, convert) for item in value)
    if isinstance(value, dict):
        return {key: map_strings(item, convert) for key, item in value.items()}
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        return type(value)(
            **map_strings({item.name: getattr(value, item.name) for item in dataclasses.fields(value)}, convert)
        )
    return value
