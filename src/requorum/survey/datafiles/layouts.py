"""Tell what a path holds, on any host: one file, a WAL, or a data dir, which may have been renamed or set aside."""

from dataclasses import dataclass
from pathlib import Path

from requorum.base.errors import UsageError
from requorum.etcd.wal import waldir
from requorum.hosts.connection import Connection
from requorum.hosts.system.files import list_dir
from requorum.survey.datafiles.files import DataFiles, label

_SET_ASIDE = ("old", "copy", "rolled-back")
"""The directories in which a run keeps a member's original data or, after a rollback, the data that it created."""
_MAX_SUBDIRECTORIES = 20


@dataclass(frozen=True, slots=True, kw_only=True)
class MemberFiles:
    """The ``db`` and the ``wal_dir`` that exist in ``directory``. A WAL directory has no ``snap_dir``."""

    directory: Path
    snap_dir: Path | None = None
    db: Path | None = None
    wal_dir: Path | None = None


def find(host: Connection, path: Path) -> MemberFiles | None:
    """Return the files of the one member that a directory holds, or None for a file or any other directory.

    Raises UsageError if it holds several set-aside data dirs, and RequorumError or OSError if it cannot be listed.
    """
    path = set_aside_in(host, path)
    names = host.call(list_dir, path)
    if any(map(waldir.SEGMENT_NAME.match, names)):
        return MemberFiles(directory=path, wal_dir=path)
    if "member" in names:
        return _member(host, path, path / "member")
    if {"snap", "wal"} & {*names}:
        return _member(host, path, path)
    renamed = [_member(host, path, path / name) for name in names] if len(names) <= _MAX_SUBDIRECTORIES else []
    found = [*filter(None, renamed)]
    return found[0] if len(found) == 1 else None


def set_aside_in(host: Connection, path: Path) -> Path:
    """Return the set-aside data in a run's directory, or in the directory of all runs. Return any other path as it is."""
    if path.name.endswith(".requorum"):
        runs = [path / name for name in host.call(list_dir, path)]
    elif path.parent.name.endswith(".requorum"):
        runs = [path]
    else:
        return path
    found = [run / name for run in runs for name in _SET_ASIDE if host.call(list_dir, run / name / "member")]
    if len(found) > 1:
        choices = ", ".join(label(host, directory) for directory in found)
        raise UsageError(f"{label(host, path)} holds {len(found)} data dirs", hint=f"name one of {choices}")
    return found[0] if found else path


def copy_here(files: DataFiles, host: Connection, member: MemberFiles) -> Path:
    """Copy a member's files to this machine in the same layout, and return the copy of their directory."""
    mirror = files.mirror(host)
    if member.db:
        files.local_path(host, str(member.db))  # first, so that the WAL reaches at least as far
    if member.snap_dir:
        mirror.copy_directory(str(member.snap_dir), in_use=True, skip="db")
    if member.wal_dir:
        files.local_path(host, str(member.wal_dir), wal=True)
    return mirror.path(member.directory)


def _member(host: Connection, directory: Path, inner: Path) -> MemberFiles | None:
    snap_dir, wal_dir = inner / "snap", inner / "wal"
    names = host.call(list_dir, snap_dir)
    has_wal = any(map(waldir.SEGMENT_NAME.match, host.call(list_dir, wal_dir)))
    if "db" not in names and not has_wal:
        return None
    db = snap_dir / "db" if "db" in names else None
    return MemberFiles(directory=directory, snap_dir=snap_dir, db=db, wal_dir=wal_dir if has_wal else None)
