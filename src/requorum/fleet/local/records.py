"""Keep a fleet's records as files in the state directory."""

import contextlib
import os
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import get_args

from requorum import shellwords
from requorum.errors import RequorumError
from requorum.fleet.engine import RecordKind
from requorum.fleet.model import Fleet, key_of
from requorum.hosts.system import files
from requorum.reports.fleet import Operation
from requorum.state import file_key, replace_file, state_directory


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
