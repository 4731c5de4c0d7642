"""A store in a directory on this machine."""

import contextlib
import errno
import os
import stat
from collections.abc import Iterable, Iterator
from pathlib import Path

from requorum.features.backups.stores.base import (
    CHUNK_BYTES,
    StoredObject,
    checked_key,
    file_error,
    is_key,
    partial_key,
    relative_path,
)
from requorum.hosts.system import files


class DirectoryStore:
    """A directory whose files only their owner can read."""

    server = ""

    def __init__(self, url: str, root: Path, *, on_cluster_host: bool = False) -> None:
        self.url = url
        self.on_cluster_host = on_cluster_host
        self._root = root

    def put(self, key: str, chunks: Iterable[bytes]) -> None:
        """Write a temporary file, sync it, and rename it."""
        target, partial = self._path(key), self._path(partial_key(key))
        try:
            with self._errors("write", key):
                descriptor = _create(partial)
            try:
                for chunk in chunks:  # outside _errors, because a failing source is not the store's fault
                    with self._errors("write", key):
                        rest = memoryview(chunk)
                        while rest:
                            rest = rest[os.write(descriptor, rest) :]
                with self._errors("write", key):
                    os.fsync(descriptor)
            finally:
                with self._errors("write", key):
                    os.close(descriptor)
            with self._errors("write", key):
                partial.replace(target)
                _sync(target.parent)
        except BaseException:
            with contextlib.suppress(OSError):
                self._remove(partial)
            raise

    def get(self, key: str) -> Iterator[bytes]:
        """Yield a file's content."""
        path = self._path(key)
        with self._errors("read", key):
            if not stat.S_ISREG(path.stat().st_mode):
                raise OSError(errno.ENOENT, "not a regular file")
            with path.open("rb", buffering=0) as file:
                while chunk := file.read(CHUNK_BYTES):
                    yield chunk

    def objects(self, directory: str = "") -> list[StoredObject]:
        """List the regular files, including temporary ones. Symbolic links below ``directory`` are ignored."""
        found, pending = [], [directory and checked_key(self.url, directory)]
        vanished = contextlib.suppress(FileNotFoundError)
        while pending:
            parent = pending.pop()
            with self._errors("list", parent), vanished, os.scandir(self._root / parent) as entries:
                for entry in entries:
                    key = os.path.join(parent, entry.name)
                    if entry.name == "lost+found" or not is_key(key):
                        continue
                    with vanished:
                        info = entry.stat(follow_symlinks=False)
                        if stat.S_ISDIR(info.st_mode):
                            pending.append(key)
                        elif stat.S_ISREG(info.st_mode):
                            found.append(StoredObject(key=key, size=info.st_size, modified=info.st_mtime))
        return sorted(found, key=lambda stored: stored.key)

    def delete(self, key: str) -> bool:
        """Delete a file, and the directories that this leaves empty."""
        with self._errors("delete", key):
            self._remove(self._path(key))
        return False

    def directories(self) -> list[str]:
        """List the directories at the top."""
        with self._errors("open", ""), os.scandir(self._root) as entries:
            return sorted(entry.name for entry in entries if entry.is_dir())

    def relative(self, name: str) -> "DirectoryStore | None":
        """Return the store in a directory of this one, or above it."""
        if (path := relative_path(str(self._root), name)) is None:
            return None
        url = self.url.rstrip("/").removesuffix(str(self._root).rstrip("/")) + (path or "/")
        return DirectoryStore(url, Path(path or "/"), on_cluster_host=self.on_cluster_host)

    def _remove(self, path: Path) -> None:
        with contextlib.suppress(FileNotFoundError):
            path.unlink()
            _sync(path.parent)  # a power cut must not bring back a manifest without its files
        with contextlib.suppress(OSError):
            while (path := path.parent) != self._root:
                path.rmdir()

    def _path(self, key: str) -> Path:
        return self._root / checked_key(self.url, key)

    @contextlib.contextmanager
    def _errors(self, verb: str, key: str) -> Iterator[None]:
        try:
            yield
        except OSError as err:
            raise file_error(self.url, verb, key, err) from err


def _sync(directory: Path) -> None:
    try:
        files.fsync_dir(directory)
    except OSError as err:
        if err.errno not in (errno.EINVAL, errno.ENOTSUP):  # some network file systems cannot sync a directory
            raise


def _make_dir(path: Path) -> None:
    """Durably create a directory and its parents, without the chmod that SMB and FAT mounts can refuse."""
    if not path.is_dir():
        _make_dir(path.parent)
        path.mkdir(0o700, exist_ok=True)
        _sync(path.parent)


def _create(path: Path, retries: int = 10) -> int:
    """Create a file and its directories. Retry if a concurrent delete removes a directory while it is empty."""
    try:
        _make_dir(path.parent)
        return os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    except (FileNotFoundError, FileExistsError) as err:
        if retries:
            return _create(path, retries - 1)
        if isinstance(err, FileExistsError):
            raise OSError(errno.ENOTDIR, f"{err.filename} is not a directory") from err
        raise
