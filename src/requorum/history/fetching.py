"""Make a db and a WAL readable on this machine, in files that do not change."""

import os
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import IO

from requorum.distributions import copies as distributions
from requorum.errors import RequorumError, UsageError
from requorum.etcdfiles.mvcc import hot_pages
from requorum.etcdfiles.wal import waldir
from requorum.hosts import activity
from requorum.hosts.connection import Connection
from requorum.hosts.system import files, processes
from requorum.polling import attempts
from requorum.survey.member import copies
from requorum.survey.snapshots import access
from requorum.survey.unpacking.workspace import BLOCK_BYTES, Workspace

_META_BYTES = (64 << 10) + 128
"""Enough to include both meta pages, whatever the page size."""
_RETRY_SECONDS = 30


@dataclass(frozen=True)
class Files:
    """A db and a WAL on this machine. Entries up to ``committed`` are committed, whatever the WAL says."""

    label: str
    db: Path | None
    wal_dir: Path | None = None
    committed: int = 0
    needs_wal: bool = False
    problems: tuple[str, ...] = ()


class Fetcher:
    """Private copies of files that are remote or in use. ``originals`` maps each copy's path to a name for display."""

    def __init__(self) -> None:
        self.originals: dict[str, str] = {}
        self._workspaces: list[Workspace] = []

    def workspace(self) -> Workspace:
        """Return a new private directory, which lasts until :meth:`close`."""
        self._workspaces.append(Workspace())
        return self._workspaces[-1]

    def close(self) -> None:
        """Remove every copy."""
        for work in self._workspaces:
            work.close()

    def as_given(self, text: str) -> str:
        """Replace the paths of copies in a message with the names of their originals."""
        for path in sorted(self.originals, key=len, reverse=True):
            text = text.replace(path, self.originals[path])
        return text

    def path(self, host: Connection, path: Path) -> Files:
        """Fetch a data dir, a member or WAL directory, a db or a backup."""
        if host.local and len(inside := distributions.expand([path]).paths) == 1:
            path = inside[0]
        if not (names := host.call(files.list_dir, path)):
            return self.backup(host, str(path))
        if any(map(waldir.SEGMENT_NAME.match, names)):
            return Files(_label(host, path), None, self.wal(host, path))
        for member in (path / "member", path):
            if {"snap", "wal"} & {*host.call(files.list_dir, member)}:
                return self.member(host, member / "snap/db", member / "wal", _label(host, path))
        raise UsageError(
            f"{_label(host, path)} is not an etcd data dir",
            hint="name one file, or the directory that has snap/ and wal/; for a backup store, use `latest --store DIR`",
        )

    def member(self, host: Connection, db: Path, wal_dir: Path, label: str) -> Files:
        """Fetch a db and then its WAL, so that the WAL reaches at least as far."""
        db_copy = self.db(host, db) if db.name in host.call(files.list_dir, db.parent) else None
        wal_copy = self.wal(host, wal_dir)
        if not db_copy and not wal_copy:
            raise UsageError(f"{label} has neither a db nor a WAL", hint="name another member or a backup")
        return Files(label, db_copy, wal_copy, needs_wal=True, problems=() if db_copy else (f"{db} does not exist",))

    def backup(self, host: Connection, path: str) -> Files:
        """Fetch a db or a backup, which may be packed or stored."""
        label, contents = _label(host, path), access.contents_of(host, path)
        if not contents:
            host.call(files.read_head, Path(path), 1)  # raises if it is not a readable file
            return Files(label, self.db(host, Path(path)))
        if path not in contents:
            raise UsageError(f"{label}: the archive has no such entry", hint=f"use one of: {', '.join(contents)}")
        content = contents[path]
        layout, packing = content.layout, content.packing
        self.originals |= {layout.db: label, layout.wal_dir: f"{label}#wal"}
        problems = [f"cannot unpack {entry}" for entry in packing.skipped]
        problems += [f"only {packing.entry} is read; for {entry}, name {name}" for name, entry in packing.others]
        db, wal_dir = Path(layout.db) if content.has_db else None, Path(layout.wal_dir) if content.has_wal else None
        return Files(label, db, wal_dir, problems=tuple(problems))

    def db(self, host: Connection, path: Path) -> Path:
        """Fetch a db as it was at one commit, even if etcd is writing to it."""
        if host.local and not (path.resolve().name == "db" and processes.find_holders([path.resolve().parent])):
            return path
        work = self.workspace()
        for _ in attempts(_RETRY_SECONDS, 0.2):
            head = host.call(files.read_head, path, _META_BYTES)
            hot = host.call(hot_pages.read, str(path)) if host.has_python else None
            file = _download(host, path, work)
            if host.call(files.read_head, path, _META_BYTES) != head:
                if not hot or host.call(hot_pages.generation, str(path)) != hot[0]:
                    file.close()
                    continue
                for offset, page in hot[1]:
                    os.pwrite(file.fileno(), page, offset)
            self.originals[copies.path_of(file)] = _label(host, path)
            return Path(copies.path_of(file))
        raise RequorumError(
            f"{_label(host, path)}: etcd changes the db faster than it can be copied",
            hint="use the source `live`, which takes a snapshot",
        )

    def wal(self, host: Connection, path: Path) -> Path | None:
        """Fetch a WAL directory. Return None if it has no segments."""
        if not (names := [*filter(waldir.SEGMENT_NAME.fullmatch, host.call(files.list_dir, path))]):
            return None
        if host.local and not processes.find_holders([path]):
            return path
        work = self.workspace()
        for name in names:
            try:
                (work.root / name).symlink_to(copies.path_of(_download(host, path / name, work)))
            except (RequorumError, OSError):
                if name == names[-1] or host.call(files.check_exists, path / name):  # etcd purges old segments
                    raise
        self.originals[str(work.root)] = _label(host, path)
        return work.root


def _label(host: Connection, path: Path | str) -> str:
    return str(path) if host.local else f"{host.name}:{path}"


def _download(host: Connection, path: Path, work: Workspace) -> IO[bytes]:
    with host.read_from(str(path), 0) as stream, activity.transferring(f"copy {path.name}", 0) as advance:

        def blocks() -> Iterator[bytes]:
            while block := stream.read(BLOCK_BYTES):
                advance(len(block))
                yield block

        return work.store(blocks(), any_content=True)
