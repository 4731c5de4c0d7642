"""Turn a path into the db and the WAL that a history is read from, in files on this machine that do not change."""

from dataclasses import dataclass
from pathlib import Path

from requorum.datafiles import layouts
from requorum.datafiles.files import DataFiles, label
from requorum.distributions import detect
from requorum.errors import UsageError
from requorum.etcdfiles.wal import waldir
from requorum.hosts.connection import Connection
from requorum.hosts.system.files import check_exists, list_dir, read_head


@dataclass(frozen=True)
class Files:
    """A db and a WAL on this machine. Entries up to ``committed`` are committed, whatever the WAL says.

    ``shipped`` has the times that the WAL archive recorded. ``note`` is set if it was cut at a time, and says where.
    """

    label: str
    db: Path | None
    wal_dir: Path | None = None
    committed: int = 0
    needs_wal: bool = False
    problems: tuple[str, ...] = ()
    shipped: tuple[tuple[int, float, float], ...] = ()
    note: str = ""


def from_path(files: DataFiles, host: Connection, path: Path) -> Files:
    """Fetch a data dir, a member or WAL directory, a db or a backup."""
    if host.local and len(inside := detect.expand_copy([path]).paths) == 1:
        path = inside[0]
    if not host.call(list_dir, path):
        return from_backup(files, host, str(path))
    if not (member := layouts.find(host, path)):
        raise UsageError(
            f"{label(host, path)} is not an etcd data dir",
            hint="name one file, or the directory that has snap/ and wal/; for a backup store, use `latest --store DIR`",
        )
    if not member.snap_dir:
        return Files(label(host, path), None, fetch_wal(files, host, member.directory))
    return from_member(files, host, member.snap_dir / "db", member.snap_dir.with_name("wal"), label(host, path))


def from_member(files: DataFiles, host: Connection, db: Path, wal_dir: Path, name: str) -> Files:
    """Fetch a db and then its WAL, so that the WAL reaches at least as far."""
    db_copy = files.local_path(host, str(db)) if host.call(check_exists, db) else None
    wal_copy = fetch_wal(files, host, wal_dir)
    if not db_copy and not wal_copy:
        raise UsageError(f"{name} has neither a db nor a WAL", hint="name another member or a backup")
    return Files(name, db_copy, wal_copy, needs_wal=True, problems=() if db_copy else (f"{db} does not exist",))


def from_backup(files: DataFiles, host: Connection, path: str) -> Files:
    """Fetch a db or a backup, which may be packed or stored."""
    name, contents = label(host, path), files.contents(host, path)
    if not contents:
        host.call(read_head, Path(path), 1)  # raises if it is not a readable file
        return Files(name, files.local_path(host, path))
    if path not in contents:
        raise UsageError(f"{name}: the archive has no such entry", hint=f"use one of: {', '.join(contents)}")
    content = contents[path]
    layout, packing = content.layout, content.packing
    problems = [f"cannot unpack {entry}" for entry in packing.skipped]
    problems += [f"only {packing.entry} is read; for {entry}, name {other}" for other, entry in packing.others]
    db, wal_dir = Path(layout.db) if content.has_db else None, Path(layout.wal_dir) if content.has_wal else None
    return Files(name, db, wal_dir, problems=tuple(problems))


def fetch_wal(files: DataFiles, host: Connection, path: Path) -> Path | None:
    """Fetch a WAL directory. Return None if it has no segments."""
    if not any(map(waldir.SEGMENT_NAME.fullmatch, host.call(list_dir, path))):
        return None
    return files.local_path(host, str(path), wal=True)
