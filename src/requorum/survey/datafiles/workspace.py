"""Store the unpacked files of one backup privately, within limits, and present them under the backup's own path.

The files are unlinked, as in :mod:`requorum.survey.datafiles.copies`, so a killed process leaves only dangling symlinks.
The next workspace removes those.
"""

import contextlib
import fcntl
import os
import shutil
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import IO, ParamSpec, TypeVar

from requorum.base.errors import RequorumError, UsageError
from requorum.base.runtime import private_dirs
from requorum.base.runtime.state import state_directory
from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.rpc import codec
from requorum.hosts.system import files
from requorum.survey.datafiles import copies, failures, formats
from requorum.survey.datafiles.copies import map_strings

BLOCK_BYTES = 1 << 20
LIMIT_VARIABLE = "REQUORUM_UNPACK_LIMIT_MIB"
DEFAULT_LIMIT_MIB = 64 << 10
MAX_ENTRIES = 20_000
MAX_OPEN_FILES = 200
MAX_UNRECOGNIZED_BYTES = 64 << 20
MAX_DB_SLACK_BYTES = 1 << 30
"""How far a db file may exceed twice its declared size. bbolt preallocates only 16 MiB."""
TO_SALVAGE = "To salvage a damaged db"
RESERVE_BYTES = 256 << 20
"""The space to leave free, because a run's journal or an etcd member may use the same disk."""
P = ParamSpec("P")
T = TypeVar("T")


def directory() -> Path:
    """Return the directory on this machine that contains every workspace."""
    return state_directory().absolute() / "unpacked"


def topic_of(note: str) -> str:
    """Return a note without its purpose if it comes from :func:`copies_note`, and any other note unchanged."""
    without_purpose = copies_note("")
    purpose = note.removesuffix(without_purpose)
    return note if purpose == note or "." in purpose else without_purpose


def copies_note(purpose: str) -> str:
    """Return the notice that says where the cluster's data is copied to. ``purpose`` starts the sentence."""
    return (
        f"{purpose}, requorum copies the dbs and WALs to {directory()} (mode 0700) on this machine. The copies "
        "contain every Secret, and are deleted when the command ends."
    )


def head_of(file: IO[bytes], offset: int = 0) -> bytes:
    """Return enough bytes at ``offset`` to detect a format."""
    return os.pread(file.fileno(), formats.HEAD_BYTES, offset)


def size_of(file: IO[bytes]) -> int:
    """Return the size of an open file in bytes."""
    return os.fstat(file.fileno()).st_size


def blocks_of(file: IO[bytes], offset: int = 0) -> Iterator[bytes]:
    """Yield a file's contents from ``offset`` on."""
    while block := os.pread(file.fileno(), BLOCK_BYTES, offset):
        yield block
        offset += len(block)


class Workspace:
    """A directory with mode 0700, and the files that one backup was unpacked into."""

    def __init__(self, parent: Path | None = None) -> None:
        parent = parent or directory()
        self._limit_mib = _limit_mib()
        self._written = self._entries = 0
        self._files: list[IO[bytes]] = []
        self._cleanup = contextlib.ExitStack()
        files.make_dir(parent)
        with _locked(parent / "lock", fcntl.LOCK_EX):
            _remove_unlocked(parent)
            self.root = self._cleanup.enter_context(private_dirs.create("backup-", parent))
            self._cleanup.enter_context(_locked(self.root / "lock", fcntl.LOCK_EX))

    def new_file(self) -> IO[bytes]:
        """Create a private file, which is freed when it or the workspace is closed."""
        self._files = [file for file in self._files if not file.closed]
        if len(self._files) >= MAX_OPEN_FILES:
            raise failures.over_limit(f"the archive has more than {MAX_OPEN_FILES} etcd files")
        self._files.append(copies.private_file(self.root))
        return self._files[-1]

    def append(self, file: IO[bytes], block: bytes) -> None:
        """Append a block to a file. Raises CannotUnpack if that exceeds the size limit or the free space."""
        self._written += len(block)
        if self._written > self._limit_mib << 20:
            raise failures.over_limit(
                f"the file unpacks to more than {self._limit_mib} MiB", f"raise {LIMIT_VARIABLE}, or "
            )
        if block == bytes(len(block)):  # most of a WAL's last segment is preallocated
            file.truncate(file.seek(len(block), os.SEEK_CUR))
            return
        if (free := files.measure_free_space(self.root)) < len(block) + RESERVE_BYTES:
            raise failures.CannotUnpack(
                "no-space",
                f"not enough space to unpack the file in {self.root.parent}: {free >> 20} MiB free after "
                f"{self._written >> 20} MiB were unpacked, and {RESERVE_BYTES >> 20} MiB must stay free",
                copies.NO_SPACE_HINT,
            )
        file.write(block)
        file.flush()

    def store(self, blocks: Iterable[bytes], *, any_content: bool = False) -> IO[bytes]:
        """Write blocks to a new file. Unless ``any_content`` is set, stop once it is too large to be a backup."""
        file = self.new_file()
        try:
            for block in blocks:
                self.append(file, block)
                if not any_content and file.tell() % MAX_UNRECOGNIZED_BYTES < len(block):
                    _require_plausible(head_of(file), file.tell())
        except BaseException:
            file.close()
            raise
        return file

    def count_entry(self) -> None:
        """Count an archive entry. Raises CannotUnpack if there are too many."""
        self._entries += 1
        if self._entries > MAX_ENTRIES:
            raise failures.over_limit(f"the archive has more than {MAX_ENTRIES} entries")

    def keep_only(self, kept: list[IO[bytes]]) -> None:
        """Free every file except those in ``kept``."""
        for file in self._files:
            if file not in kept:
                with contextlib.suppress(OSError):
                    file.close()

    def close(self) -> None:
        """Free every file and remove the directory."""
        self.keep_only([])
        self._cleanup.close()


def remove_abandoned() -> None:
    """Remove the workspaces of killed processes. One that was writing a salvaged db still contains that file."""
    with contextlib.suppress(OSError), _locked(directory() / "lock", fcntl.LOCK_EX):
        _remove_unlocked(directory())


def _remove_unlocked(parent: Path) -> None:
    for root in parent.glob("backup-*"):
        with contextlib.suppress(OSError), _locked(root / "lock", fcntl.LOCK_EX | fcntl.LOCK_NB):
            shutil.rmtree(root)


def _require_plausible(head: bytes, size: int) -> None:
    if formats.detect(head) is None:
        problem = f"the first {size >> 20} MiB unpacked do not start with a db or an archive"
        raise failures.over_limit(problem, error_type=failures.Unrecognized)
    declared = formats.declared_size(head)
    if declared and size > 2 * declared + MAX_DB_SLACK_BYTES and not formats.crlf_passes(head):
        raise failures.over_limit(f"a db of {declared} bytes unpacks to more than {size >> 20} MiB")


def _limit_mib() -> int:
    text = os.environ.get(LIMIT_VARIABLE) or str(DEFAULT_LIMIT_MIB)
    if not text.isdecimal():
        raise UsageError(f"invalid {LIMIT_VARIABLE} {text!r}; use a number of MiB, such as {DEFAULT_LIMIT_MIB}")
    return int(text)


@contextlib.contextmanager
def _locked(path: Path, operation: int) -> Iterator[None]:
    fd = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)  # NFS locks only files that are open for writing
    try:
        fcntl.flock(fd, operation)
        try:
            yield
        finally:
            fcntl.flock(fd, fcntl.LOCK_UN)  # a forked reader may share the descriptor
    finally:
        os.close(fd)


class UnpackedConnection(LocalConnection):
    """A connection that runs a call on this machine if it names an unpacked file, and otherwise on the backup's host.

    ``paths`` maps the backup's paths to local ones. If the backup could not be opened, every call raises ``error``.
    """

    local = False  # other connections cannot open the backup's paths
    is_archive = False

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
