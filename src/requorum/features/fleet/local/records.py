"""Keep a fleet's records as files in the state directory, and mark the tasks that are running.

What the fleet's globs have matched is kept too, so that a deleted inventory does not leave the fleet unnoticed.
"""

import contextlib
import errno
import fcntl
import os
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import get_args

import msgspec

from requorum.base.errors import RequorumError, UsageError
from requorum.base.runtime.state import file_key, replace_file, state_directory
from requorum.base.serialization import decoding
from requorum.base.shell import shellwords
from requorum.features.fleet import results
from requorum.features.fleet.engine import RecordKind, Records, Task
from requorum.features.fleet.model import Cluster, Fleet, key_of
from requorum.features.fleet.reports import ClusterResult, Operation
from requorum.hosts.system import files


def directory_of(fleet: Fleet) -> Path:
    """Return a fleet's directory. It depends on the fleet file's path, because two fleets can have the same name.

    If the file is reached through a symbolic link, a new target of that link inherits the previous target's directory.
    """
    own = _directory(fleet, fleet.path.resolve())
    if fleet.link:
        with contextlib.suppress(OSError):  # a lasting failure is reported when a record is written
            _follow_link(own, _directory(fleet, fleet.link))
    return Path(os.path.realpath(own))


def _directory(fleet: Fleet, path: Path) -> Path:
    return state_directory().absolute() / "fleets" / f"{key_of(fleet.name)}-{file_key(str(path))}"


def _follow_link(own: Path, alias: Path) -> None:
    if alias.exists() and not own.exists():
        own.symlink_to(alias.resolve().name)
    elif alias.resolve() != own.resolve():
        files.make_dir(own.parent)
        alias.unlink(missing_ok=True)
        alias.symlink_to(own.resolve().name)


def moved_notes(fleet: Fleet) -> tuple[str, ...]:
    """Return how to keep the records of a fleet with the same name, if this fleet has none."""
    own = directory_of(fleet)
    with contextlib.suppress(OSError):
        used = [path for kind in get_args(Operation) for path in own.parent.glob(f"{key_of(fleet.name)}-*/{kind}")]
        if used and all(path.parent != own for path in used):
            command = shellwords.join(["cp", "-pR", f"{max(used, key=os.path.getmtime).parent}/.", str(own)])
            return (f"another fleet file with this name has results; if that file was moved here, run `{command}`",)
    return ()


@contextlib.contextmanager
def storage_errors(action: str, path: Path) -> Iterator[None]:
    """Convert an OSError in the block to a RequorumError."""
    try:
        yield
    except OSError as err:
        raise RequorumError(
            f"cannot {action} {path}: {err.strerror}",
            hint="check the free space and permissions of the state directory, then rerun the command",
        ) from err


@dataclass(frozen=True, slots=True)
class DirectoryRecords:
    """Records in a private directory, which the first write creates."""

    directory: Path

    def path(self, kind: RecordKind, name: str) -> Path:
        """Return the file of a record."""
        return self.directory / kind / f"{key_of(name)}.json"

    def read(self, kind: RecordKind, name: str) -> bytes | None:
        """Return a record, or None if it does not exist."""
        path = self.path(kind, name)
        with storage_errors("read", path), contextlib.suppress(FileNotFoundError):
            return files.read_file(path)
        return None

    def read_many(self, kind: RecordKind, names: Iterable[str]) -> Iterator[tuple[str, bytes]]:
        """Yield the name and content of each of these records that exists."""
        for name in names:
            if (content := self.read(kind, name)) is not None:
                yield name, content

    def write(self, kind: RecordKind, name: str, content: bytes) -> None:
        """Create or replace a record atomically and durably."""
        path = self.path(kind, name)
        with storage_errors("write", path):
            files.make_dir(path.parent)
            replace_file(path, content)
            files.fsync_dir(path.parent)

    def delete(self, kind: RecordKind, name: str) -> None:
        """Delete a record if it exists."""
        path = self.path(kind, name)
        with storage_errors("delete", path), contextlib.suppress(FileNotFoundError):
            path.unlink()
            files.fsync_dir(path.parent)


def store_failure(records: Records, failure: ClusterResult) -> ClusterResult:
    """Store and return ``failure``, unless the task has already finished. A storage error is added to its details."""
    try:
        stored = results.load(records, failure.operation, failure.cluster)
        if stored and results.completes(stored, failure.batch) and stored.approval == failure.approval:
            return stored
        return results.store(records, failure)
    except RequorumError as err:
        return replace(failure, details=(*failure.details, f"this result was not saved: {err.message}"))


def claim(directory: Path, task: Task) -> bool:
    """Claim a task until this process exits. Return False if another process has claimed it.

    A claim is a POSIX record lock. Child processes do not inherit it, and it ends with its process.
    """
    path = directory / "claims" / f"{key_of(task.cluster.name)}.{task.operation}"
    with storage_errors("lock", path):
        files.make_dir(path.parent)
        fd = os.open(path, os.O_RDWR | os.O_CREAT, 0o600)
        if _try_lock(fd, fcntl.LOCK_EX):
            return True
        os.close(fd)
        return False


def claimed(directory: Path) -> set[tuple[Operation, str]]:
    """Return the operation and cluster key of each claimed task. A worker would lose its claim by calling this."""
    found = set()
    for operation in get_args(Operation):
        for path in directory.glob(f"claims/*.{operation}"):
            with storage_errors("read", path), path.open("rb") as file:
                if not _try_lock(file.fileno(), fcntl.LOCK_SH):
                    found.add((operation, path.stem))
    return found


def _try_lock(fd: int, mode: int) -> bool:
    try:
        fcntl.lockf(fd, mode | fcntl.LOCK_NB)
    except OSError as err:
        if err.errno not in (errno.EACCES, errno.EAGAIN):
            raise
        return False
    return True


@dataclass(frozen=True, slots=True)
class _Match:
    """``path`` is relative to the fleet file, because each release of it may have a new directory."""

    name: str
    glob: str
    path: bytes
    labels: dict[str, str]


def with_missing(fleet: Fleet) -> Fleet:
    """Record the current matches, and add an unusable cluster for each earlier one that is gone but not retired."""
    if not fleet.globs:
        return fleet
    records, notes = DirectoryRecords(directory_of(fleet)), fleet.notes
    try:
        earlier = decoding.from_json(records.read("matches", "globs") or b"[]", list[_Match])
    except (RequorumError, *decoding.ERRORS) as err:
        earlier, notes = [], (*notes, f"cannot tell whether an inventory was deleted: {err}")
    current = [_match(cluster, fleet) for cluster in fleet.clusters]
    names, paths = {*fleet.retired, *(match.name for match in current)}, {match.path for match in current}
    gone = [
        match for match in earlier if match.glob in fleet.globs and not (match.name in names or match.path in paths)
    ]
    known = [match for match in (*current, *gone) if match.glob]
    try:
        if known != earlier:
            records.write("matches", "globs", msgspec.json.encode(known))
    except RequorumError as err:
        notes = (*notes, f"cannot record which inventories exist: {err.message}")
    return replace(fleet, clusters=(*fleet.clusters, *(_missing(match, fleet) for match in gone)), notes=notes)


def _match(cluster: Cluster, fleet: Fleet) -> _Match:
    path = os.fsencode(os.path.relpath(cluster.inventory, fleet.path.parent))
    return _Match(cluster.name, cluster.glob, path, cluster.labels)


def _missing(match: _Match, fleet: Fleet) -> Cluster:
    path = Path(os.fsdecode(match.path))
    error = UsageError(
        f"the inventory {path} is missing or cannot be listed",
        hint=f"restore it or, if the cluster has left the fleet, add {match.name!r} to `retired` in {fleet.path}",
    )
    return Cluster(name=match.name, inventory=fleet.path.parent / path, labels=match.labels, error=error)
