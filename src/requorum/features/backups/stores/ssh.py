"""A store in a directory on another host, which needs only a POSIX shell and basic utilities.

Short requests share a few persistent shells. Each large object is streamed in its own ssh session.
"""

import base64
import contextlib
import copy
import errno
import itertools
import os
import re
import threading
import time
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from requorum.base.errors import Unreachable
from requorum.base.messages.hint import Hint
from requorum.base.shell import shell_scripts
from requorum.features.backups.stores import base
from requorum.features.backups.stores.base import StoredObject, StoreError
from requorum.hosts import timeouts
from requorum.hosts.connection import SshConnection
from requorum.hosts.parallel import parallel_map
from requorum.hosts.rpc.codec import ProtocolError
from requorum.hosts.shell.root_shells import RootShells
from requorum.hosts.ssh import client, logins
from requorum.hosts.ssh.address import Address
from requorum.hosts.system import commands

BLOCK_BYTES = 1 << 18
"""The largest object that a persistent shell carries, and the least progress that does not count as a stall."""
_RECEIVE = shell_scripts.load("features/backups/stores/scripts/receive.sh")
_PUBLISH = shell_scripts.load("features/backups/stores/scripts/publish.sh")
_READ = shell_scripts.load("features/backups/stores/scripts/read.sh")
_READ_MANY = shell_scripts.load("features/backups/stores/scripts/read_many.sh")
_LIST = shell_scripts.load("features/backups/stores/scripts/list.sh")
_DELETE = shell_scripts.load("features/backups/stores/scripts/delete.sh")
_DIRECTORIES = shell_scripts.load("features/backups/stores/scripts/directories.sh")
_SHELLS = 4
_RECORD_BYTES = 1 << 15
_RECORDS_AT_ONCE = 200
"""The limits on one request for small objects. Their names must fit on a command line."""
_LIST_ATTEMPTS = 10
_CANNOT_ENTER = 2
_ROW = re.compile(r"([0-9]{1,19}) (-?[0-9]{1,12}(?:\.[0-9]+)?) \./(.+)")
_ERRNOS = {
    "No such file or directory": errno.ENOENT,
    "Permission denied": errno.EACCES,
    "Operation not permitted": errno.EPERM,
    "Read-only file system": errno.EROFS,
    "No space left on device": errno.ENOSPC,
    "Disk quota exceeded": errno.EDQUOT,
}
"""The errors that utilities print in the C locale. They have no other way to report an errno."""


class SshStore:
    """A remote directory, used as root through an inventory host's connection, or as the login user of an address.

    ``seconds`` is how long the host may make no progress.
    """

    server = ""

    def __init__(
        self, url: str, host: SshConnection | Address, root: str, seconds: float, *, on_cluster_host: bool = False
    ) -> None:
        self.url = url
        self.on_cluster_host = on_cluster_host
        self._host = host
        self._address = host if isinstance(host, Address) else host.address
        self._root = root.rstrip("/")
        self._seconds = seconds
        self._shells = RootShells(url, self._start)
        self._slots = threading.Semaphore(_SHELLS)
        self._fetched: dict[str, bytes] = {}

    def put(self, key: str, chunks: Iterable[bytes]) -> None:
        """Write a temporary file, and rename it once the host confirms its size."""
        target, partial_key, rest = self._path(key), base.partial_key(key), iter(chunks)
        partial = self._path(partial_key)
        head = base.take(rest, BLOCK_BYTES)
        with self._errors("write", key), self._slots:
            self._shells.prepare()  # if the login fails, there is nothing to clean up
        try:
            if len(head) <= BLOCK_BYTES:
                script, size, seconds = _RECEIVE + _PUBLISH, len(head), self._seconds
            else:
                size = self._upload(key, partial, itertools.chain([head], rest))
                script, head, seconds = _PUBLISH, b"", timeouts.timeout_for_size(size)
            with self._errors("write", key):
                self._run(script, partial, target, str(size), data=head, seconds=seconds)
        except BaseException:
            with contextlib.suppress(OSError, Unreachable, ProtocolError):
                self._run(_DELETE, self._root, partial_key, seconds=base.QUICK_SECONDS)
            raise

    def get(self, key: str) -> Iterator[bytes]:
        """Yield a file's content."""
        path = self._path(key)
        if content := self._fetched.pop(path, b""):
            yield content
            return
        with self._errors("read", key):
            head = self._run(_READ, path, str(BLOCK_BYTES + 1))
            if len(head) <= BLOCK_BYTES:
                yield head
                return
            session = self._start(_READ, [path])
            try:
                while True:
                    with self._watch(session, self._seconds):
                        block = session.stdout.read(BLOCK_BYTES)
                    if not block:
                        break
                    yield block
                self._finish(session, self._seconds)
            finally:
                session.discard()

    @contextlib.contextmanager
    def reading_ahead(self, objects: Sequence[StoredObject]) -> Iterator[None]:
        """Fetch small objects in few requests, for their first :meth:`get` in the block. That call reports any error."""
        sizes = {self._path(it.key): it.size for it in objects if 0 < it.size < _RECORD_BYTES}
        paths = [*sizes]

        def fetch(start: int) -> None:
            batch = paths[start : start + _RECORDS_AT_ONCE]
            with contextlib.suppress(OSError, ValueError):
                lines = self._run(_READ_MANY, str(_RECORD_BYTES), *batch).splitlines()
                contents = dict(zip(batch, map(base64.b64decode, lines), strict=True))
                self._fetched.update({path: raw for path, raw in contents.items() if len(raw) == sizes[path]})

        try:
            with self._errors("read", ""):
                parallel_map(fetch, range(0, len(paths), _RECORDS_AT_ONCE), limit=_SHELLS)
            yield
        finally:
            for path in paths:
                self._fetched.pop(path, None)

    def objects(self, directory: str = "") -> list[StoredObject]:
        """List the regular files, including temporary ones. Symbolic links below ``directory`` are ignored."""
        path = self._path(directory) if directory else f"{self._root}/"
        with self._errors("list", directory), self._slots:
            for _ in range(_LIST_ATTEMPTS):  # find fails if a file vanishes while it runs
                status, output, errors = self._shells.run(_LIST, [path], b"", self._seconds)
                if not status:
                    return parse_listing(output, directory)
                if _os_error(status, errors).errno != errno.ENOENT:
                    break
                if status == _CANNOT_ENTER:
                    return []
            raise _os_error(status, errors)

    def delete(self, key: str) -> bool:
        """Delete a file, and the directories that this leaves empty."""
        with self._errors("delete", key):
            self._run(_DELETE, self._root, base.checked_key(self.url, key))
        return False

    def directories(self) -> list[str]:
        """List the directories at the top."""
        with self._errors("open", ""):
            return sorted(os.fsdecode(self._run(_DIRECTORIES, f"{self._root}/")).splitlines())

    def relative(self, name: str) -> "SshStore | None":
        """Return the store in a directory of this one, or above it. It can be used until this one is closed."""
        if (path := base.relative_path(self._root, name)) is None:
            return None
        other = copy.copy(self)
        other.url, other._root = self.url.rstrip("/").removesuffix(self._root) + (path or "/"), path
        return other

    def close(self) -> None:
        """Close the persistent shells."""
        self._shells.close()

    def _upload(self, key: str, partial: str, chunks: Iterable[bytes]) -> int:
        with self._errors("write", key):
            session = self._start(_RECEIVE, [partial])
        size = 0
        try:
            for chunk in chunks:  # outside _errors, because a failing source is not the store's fault
                size += len(chunk)
                with self._errors("write", key):
                    self._send(session, memoryview(chunk))
            with self._errors("write", key):
                self._finish(session, 4 * self._seconds)  # ssh may still have megabytes to deliver
        finally:
            session.discard()
        return size

    def _send(self, session: client.Session, chunk: memoryview) -> None:
        try:
            for start in range(0, len(chunk), BLOCK_BYTES):
                with self._watch(session, self._seconds):
                    session.stdin.write(chunk[start : start + BLOCK_BYTES])
                    session.stdin.flush()
        except BrokenPipeError:
            self._finish(session, self._seconds)
            raise

    def _run(self, script: str, *args: str, data: bytes = b"", seconds: float = 0.0) -> bytes:
        with self._slots:
            status, output, errors = self._shells.run(script, args, data, seconds or self._seconds)
        if status:
            raise _os_error(status, errors)
        return output

    def _start(self, script: str, args: Sequence[str]) -> client.Session:
        if isinstance(self._host, Address):
            control, password, command = Path("none"), "", client.as_user(script, args)
        else:  # ssh shares the connection if it is open, and otherwise logs in
            control, password = self._host.control, self._host.password
            command = client.as_root(script, args, password=bool(password))

        @logins.SHARED_SLOTS.hold(self._address)
        def log_in() -> client.Session:
            session = client.Session(client.client_args(self._address, control, master=False), command, password)
            try:
                with self._watch(session, self._seconds):
                    started = session.stdout.readable() and session.started
                if not started:
                    raise session.failure(self.url, self._address)
            except BaseException:
                session.discard()
                raise
            return session

        return logins.retry_dropped(log_in, time.monotonic() + self._seconds)

    def _finish(self, session: client.Session, seconds: float) -> None:
        with self._watch(session, seconds):
            status = session.end(seconds)
        if status == 255 or status < 0:
            raise session.failure(self.url, self._address)
        if status:
            raise _os_error(status, session.stderr_tail())

    @contextlib.contextmanager
    def _watch(self, session: client.Session, seconds: float) -> Iterator[None]:
        """Kill the session and raise Unreachable if the block takes longer than ``seconds``."""
        deadline = time.monotonic() + seconds
        timer = client.kill_after(session, seconds)
        try:
            yield
        finally:
            timer.cancel()
            if time.monotonic() >= deadline:
                raise Unreachable(f"timed out after {seconds:.0f} s")

    @contextlib.contextmanager
    def _errors(self, verb: str, key: str) -> Iterator[None]:
        try:
            yield
        except OSError as err:
            raise base.file_error(self.url, verb, key, err) from err
        except (Unreachable, ProtocolError) as err:
            reason = str(err).removeprefix(f"{self.url}: ").rstrip(": ")
            hint: str | Hint = f"check that `{client.login_command(self._address)}` gives a shell without a prompt"
            if isinstance(self._host, SshConnection) and type(err) is Unreachable:
                hint = err.advice or hint  # these hints assume an inventory host
            raise StoreError(f"{self.url}: cannot {verb} {key or 'the store'}: {reason}", hint=hint) from err

    def _path(self, key: str) -> str:
        return f"{self._root}/{base.checked_key(self.url, key)}"


def parse_listing(output: bytes, directory: str) -> list[StoredObject]:
    """Parse the output of list.sh, leaving out names that are not valid keys. Raises ProtocolError if it is malformed."""
    found = []
    for line in output.splitlines():
        if not (row := _ROW.fullmatch(os.fsdecode(line))):
            raise ProtocolError("the host sent a malformed listing")
        if base.is_key(row[3]):
            found.append(StoredObject(key=os.path.join(directory, row[3]), size=int(row[1]), modified=float(row[2])))
    return sorted(found, key=lambda stored: stored.key)


def _os_error(status: int, errors: str) -> OSError:
    line = commands.last_line(errors)
    if (reason := line.rpartition(": ")[2]) in _ERRNOS and status < 126:  # from 126 up, a utility could not run
        return OSError(_ERRNOS[reason], reason)
    return OSError(errno.EIO, line or f"a command failed with status {status}")
