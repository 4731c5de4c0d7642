"""Survey a member whose host has no Python.

The WAL is fetched to this machine and read locally. From the db, only the metadata pages are fetched. Its records are
not compared until a recovery copies the whole file (see :mod:`requorum.survey.datafiles.copies`).

Fetched files go into a directory with mode 0700 and are removed as soon as they are read. Once etcd has stopped,
``snapshot status`` reads the whole db on the host, if a tool there has that command. Otherwise, a small snapshot is read
in this machine's memory.
"""

import contextlib
import dataclasses
import errno
import io
import json
import os
import tarfile
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

from requorum.base.errors import RequorumError
from requorum.base.runtime import private_dirs
from requorum.base.shell import shell_scripts
from requorum.etcd import datadir, versions
from requorum.etcd.bolt import bbolt
from requorum.etcd.datadir import Layout
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.mvcc import dbfile, users, verify
from requorum.etcd.replay import simulate
from requorum.etcd.wal import waldir
from requorum.hosts.etcd_programs import binaries
from requorum.hosts.shell import connection
from requorum.hosts.shell.connection import Shell
from requorum.hosts.system import commands, files, hidden_data
from requorum.survey.datafiles import copies
from requorum.survey.evidence.model import (
    DbEvidence,
    DbStatus,
    DiskLayout,
    LogEvidence,
    ReplayResult,
    SnapshotEvidence,
    Unknown,
)
from requorum.survey.readers import causes, disk_layout
from requorum.survey.readers import data_dir as data_dir_reader
from requorum.survey.readers import wal as wal_reader
from requorum.survey.readers.disk_layout import Directory, Obstacle

MAX_FETCH_ROUNDS = 100
"""The maximum number of rounds of page fetches for reading a db's metadata. Five to twenty are typical."""
META_PAGE_BYTES = 16384
PAGES_PER_FETCH = 4
"""The number of consecutive pages to fetch at a time, because a bbolt page may have overflow pages."""
STATUS_SECONDS = 1800.0
MAX_MEMORY_BYTES = 256 << 20
"""The size of the largest snapshot that is read in memory. Only one is held at a time."""
_MEMORY_LOCK = threading.Lock()
WAL_PATTERNS = ("*.wal", "*.wal.broken*")
"""The file name patterns of WAL segments, and of the copies that etcd saves before it truncates one."""


def read_member(
    host: Shell,
    data_dir: str,
    wal_dir: str,
    *,
    in_full: bool,
    inner: str = "member",
    key: bytes = b"",
    live: bool = False,
) -> tuple[DbEvidence | Unknown, LogEvidence | Unknown, ReplayResult | Unknown]:
    """Read a member's db and WAL, running only shell commands on its host.

    Return the evidence for each, and an estimate of the result of replaying the WAL. The estimate is an upper bound.
    """
    remote = datadir.layout_of(data_dir, wal_dir, inner)
    with private_dirs.create("requorum-read-") as temp_dir:
        local = datadir.layout_of(str(temp_dir / "data"), str(temp_dir / "wal"))
        os.makedirs(local.snap_dir)
        os.makedirs(local.wal_dir)
        failure = _fetch_wal(host, remote, local)
        db = _read_db(host, remote.db, Path(local.db), in_full=in_full)
        _, wal, _ = data_dir_reader.read_member(local.data_dir, local.wal_dir, in_full=False, key=key, live=live)
        if failure is not None:
            wal = failure
        replay = _estimate_replay(db, wal)
    if isinstance(wal, LogEvidence):
        local_wal_dir = wal.wal_dir
        wal = _with_host_paths(wal, {local.wal_dir: remote.wal_dir, local.snap_dir: remote.snap_dir})
        data_dir_reader.rename_hashes(local_wal_dir, _cache_key(host, wal.wal_dir))
    return db, wal, replay


def _estimate_replay(db: DbEvidence | Unknown, wal: LogEvidence | Unknown) -> ReplayResult | Unknown:
    """Estimate the result of replaying a WAL onto a db.

    The estimate assumes that every possible write succeeds, so its revision is an upper bound.
    """
    if not isinstance(db, DbEvidence) or not db.sound or not isinstance(wal, LogEvidence):
        return Unknown(code="undetermined", unknown="the db or the WAL cannot be read")
    start = db.applied_index
    try:
        contents = waldir.read_log(wal.wal_dir, keep_after=start, live=True)
    except EtcdFileError as err:
        return causes.unknown_of(err)
    entries = [contents.entries.get(index) for index in range(start + 1, contents.readable_to(start + 1) + 1)]
    readable = [entry for entry in entries if entry is not None]
    if len(readable) < len(entries):
        return Unknown(code="undetermined", unknown="the WAL lacks the entries that follow the db's applied index")
    writes = simulate.possible_writes(readable)
    return ReplayResult(
        from_index=start,
        to_index=start + len(readable),
        to_term=readable[-1].term if readable else db.term,
        revision=db.revision + len(writes),
        writes=wal_reader.index_ranges(writes),
        doubts=(data_dir_reader.UPPER_BOUND_DOUBT,) if readable else (),
    )


def _fetch_wal(host: Shell, remote: Layout, local: Layout) -> Unknown | None:
    """Fetch the WAL and the .snap files. Return the reason if that fails."""
    try:
        _fetch_files(host, remote.wal_dir, local.wal_dir, *WAL_PATTERNS)
    except EtcdFileError as err:
        return causes.unknown_of(err)
    try:
        _fetch_files(host, remote.snap_dir, local.snap_dir, "*.snap", "*.snap")
    except EtcdFileError as err:
        # The WAL does not depend on the snap directory: without one it is read as a WAL that has no .snap file.
        return None if err.cause == "absent" else causes.unknown_of(err)
    return None


def _cache_key(host: Shell, wal_dir: str) -> str:
    return f"{host.name}:{wal_dir}"


def hash_sums(host: Shell, wal_dir: str, ranges: tuple[tuple[int, int], ...]) -> tuple[int | None, ...]:
    """Return the sum of the entry hashes for each index range of a WAL that was fetched earlier."""
    return data_dir_reader.hash_sums(_cache_key(host, wal_dir), ranges)


def _fetch_files(host: Shell, source: str, target: str, pattern: str, other_pattern: str) -> None:
    """Fetch the files in ``source`` that match either pattern. Raises EtcdFileError if they cannot be read."""
    script = shell_scripts.load("survey/member/scripts/archive_files.sh")
    status, raw, err = host.sh(script, source, pattern, other_pattern, seconds=600)
    if status == connection.MISSING:
        raise EtcdFileError(source, os.strerror(errno.ENOENT), "absent")
    if status == connection.DENIED:
        raise EtcdFileError(source, os.strerror(errno.EACCES), "denied")
    if status:
        why = err.splitlines()[-1] if err else "the directory cannot be read"
        raise EtcdFileError(source, why, "denied" if commands.reports_denied(err) else "io-error")
    _unpack(raw, target)


def _unpack(raw: bytes, target: str) -> None:
    """Extract a tar archive's regular files into ``target``, using only their base names to prevent path traversal.

    tarfile's extraction filters cannot be used: they need Python 3.11.4, and Debian 12 has 3.11.2.
    """
    with tarfile.open(fileobj=io.BytesIO(raw)) as archive:
        for entry in archive:
            name = os.path.basename(entry.name)
            if entry.isreg() and name not in ("", ".", ".."):
                path = os.path.join(target, name)
                archive.makefile(entry, path)
                archive.utime(entry, path)


def _read_db(host: Shell, path: str, local: Path, *, in_full: bool) -> DbEvidence | Unknown:
    """Read a db's metadata by fetching pages on demand into a sparse local file."""
    try:
        size = int(host.check_output(shell_scripts.load("survey/member/scripts/read_db_size.sh"), path))
    except OSError as err:
        return Unknown(code=causes.code_of(err), unknown=f"{path}: {err.strerror}")
    with local.open("wb") as file:
        file.truncate(size)
    fetched: set[int] = set()
    if not _fetch_range(host, path, local, 0, 2 * META_PAGE_BYTES) and size:
        return Unknown(code="io-error", unknown=f"{path}: the start of the file cannot be read")
    for _ in range(MAX_FETCH_ROUNDS):
        try:
            with bbolt.Bolt(str(local)) as bolt:
                page_size = bolt.meta.page_size
            facts = dbfile.read_facts(str(local))
        except EtcdFileError as err:
            return Unknown(code=err.cause, unknown=str(err).replace(str(local), path))
        wanted = {damage.offset // page_size for damage in facts.damage} - fetched
        if not wanted:
            break
        for number in wanted:
            _fetch_range(host, path, local, number * page_size, PAGES_PER_FETCH * page_size)
        fetched |= wanted
    if _changed_during_fetch(host, path, local, facts):
        local.unlink()  # so that the WAL is not aligned with an inconsistent copy
        return Unknown(
            code="changed",
            unknown=f"{path}: the running etcd changed the db while it was being read; reads are slow because "
            "the host has no Python",
        )
    db = data_dir_reader.db_evidence(facts, None, facts.consistent_index)
    faults = tuple(dataclasses.replace(fault, path=path) for fault in db.faults)
    db = dataclasses.replace(db, path=path, faults=faults)
    return _with_status(host, db) if in_full else db


def read_user(host: Shell, path: str, name: str) -> users.User | None:
    """Read an etcd user from a db on the host, fetching only the pages that are needed."""
    with private_dirs.create("requorum-read-") as temp_dir:
        copy = Path(temp_dir, "db")
        if isinstance(db := _read_db(host, path, copy, in_full=False), Unknown):
            raise EtcdFileError(path, db.unknown, "failed")
        with bbolt.Bolt(str(copy)) as bolt:
            page_size = bolt.meta.page_size
        for _ in range(MAX_FETCH_ROUNDS):
            try:
                return users.read_user(str(copy), name)
            except EtcdFileError as err:
                if not isinstance(err.__cause__, bbolt.BadPage):
                    break
                _fetch_range(host, path, copy, err.__cause__.pgid * page_size, PAGES_PER_FETCH * page_size)
    raise EtcdFileError(path, "etcd's user accounts cannot be read from the db", "failed")


def _changed_during_fetch(host: Shell, path: str, local: Path, facts: dbfile.DbFacts) -> bool:
    """Return whether etcd may have overwritten db pages while they were fetched (as in :func:`dbfile.read_facts`)."""
    metas = local.with_name("metas")
    with metas.open("wb") as file:
        file.truncate(local.stat().st_size)
    _fetch_range(host, path, metas, 0, 2 * META_PAGE_BYTES)
    try:
        with bbolt.Bolt(str(metas)) as bolt:
            return bolt.meta.txid >= facts.txid + (1 if facts.damage else 2)
    except EtcdFileError:
        return True
    finally:
        metas.unlink()


def _fetch_range(host: Shell, path: str, local: Path, offset: int, size: int) -> bool:
    """Copy up to ``size`` bytes at ``offset`` from a host's file into ``local``. Return whether any were copied."""
    status, raw, _ = host.sh('tail -c "+$2" -- "$1" | head -c "$3"', path, offset + 1, size)
    if status == 0 and raw:
        with local.open("r+b") as file:
            file.seek(offset)
            file.write(raw)
    return status == 0 and bool(raw)


def _with_status(host: Shell, db: DbEvidence) -> DbEvidence:
    """Return ``db`` with the hash and key count from ``snapshot status``, which also checks the page structure."""
    try:
        status = _snapshot_status(host, db.path)
    except (RequorumError, commands.ProgramError, ValueError, KeyError) as err:
        return dataclasses.replace(db, checked=Unknown(code="failed", unknown=f"the db was not read in full: {err}"))
    checked = DbStatus(
        hash=f"{int(status['hash']):x}",
        revision=int(status["revision"]),
        total_keys=int(status["totalKey"]),
        live_keys=0,
        total_size=int(status["totalSize"]),
        trailer=False,
        gaps=(),
    )
    return dataclasses.replace(db, checked=checked)


def _snapshot_status(host: Shell, path: str) -> Any:
    """Return the output of ``snapshot status``. etcdctl has that command before 3.6, and any version can read any db."""
    failure: Exception = RequorumError("the host has no Python, and no tool that has `snapshot status`")
    for name in ("etcdutl", "etcdctl"):
        tool = host.call(commands.find_executable, name, binaries.USUAL_DIRECTORIES)
        if tool is None or host.call(binaries.starts_container, tool):
            continue
        try:
            if name == "etcdutl" or versions.restore_tool(host.call(binaries.version_of, [tool, "version"])) == name:
                argv = [str(tool), "snapshot", "status", path, "-w", "json"]
                return json.loads(host.call(commands.run, argv, seconds=STATUS_SECONDS).out)
        except commands.NotFound as err:  # built for another system
            failure = err
    raise failure


def _verified_in_memory(host: Shell, db: DbEvidence) -> DbEvidence:
    """Return ``db`` with the result of a full read, or unchanged if that is not possible.

    The file contains every Secret, and no plan names a directory for it, so it is not written to this machine's disk.
    """
    if db.file_size > MAX_MEMORY_BYTES:
        return db
    with (
        _MEMORY_LOCK,
        contextlib.suppress(RequorumError, EtcdFileError, OSError),
        copies.memory_file() as file,
    ):
        with host.read_from(db.path, 0) as stream:
            while file.tell() <= db.file_size and (block := stream.read(1 << 20)):
                file.write(block)
        file.flush()
        if file.tell() == db.file_size:
            path = copies.path_of(file)
            full = data_dir_reader.db_evidence(dbfile.read_facts(path), verify.verify_db(path), db.applied_index)
            faults = tuple(dataclasses.replace(fault, path=db.path) for fault in full.faults)
            return dataclasses.replace(full, path=db.path, modified=db.modified, faults=faults)
    return db


def _with_host_paths(wal: LogEvidence, names: dict[str, str]) -> LogEvidence:
    """Return the WAL evidence with local paths replaced by the host's paths."""

    def real(path: str) -> str:
        for local, remote in names.items():
            path = path.replace(local, remote)
        return path

    faults = tuple(dataclasses.replace(fault, path=real(fault.path)) for fault in wal.faults)
    cut = dataclasses.replace(wal.cut_off, path=real(wal.cut_off.path)) if wal.cut_off is not None else None
    return dataclasses.replace(wal, wal_dir=real(wal.wal_dir), faults=faults, cut_off=cut)


def read_layout(host: Shell, layout: Layout) -> DiskLayout | Unknown:
    """Return a member's resolved directories and their free space, using only a shell on the host."""
    paths = [layout.data_dir, os.path.dirname(layout.snap_dir), layout.snap_dir, layout.wal_dir]
    script = shell_scripts.load("survey/member/scripts/read_layout.sh")
    try:
        lines = host.check_output(script, *paths, f"({datadir.SNAP_PATTERN}|{datadir.WAL_PATTERN})").splitlines()
        rows = [lines[offset : offset + 5] for offset in range(0, 20, 5)]
        data, member, snap, wal = (
            Directory(path=path, volume=volume, root=root == "yes", linked=linked == "yes")
            for path, volume, root, linked, _ in rows
        )
        free, wal_free = (host.call(files.measure_free_space, Path(directory.path)) for directory in (snap, wal))
        used, links = int(lines[20]) * 512, lines[21:]
        unmounted = host.call(hidden_data.find_missing_mounts, [snap.path, wal.path])
    except (OSError, ValueError, IndexError) as err:
        return Unknown(code=causes.code_of(err), unknown=f"{layout.data_dir}: {err}")
    obstacle = Obstacle()
    for path, (real, _, _, _, problem) in zip(paths, rows, strict=True):
        if problem and not obstacle.why:
            obstacle = (
                disk_layout.broken_directory_link(path, real)
                if problem == "broken-link"
                else disk_layout.read_only(path)
            )
    if links and not obstacle.why:
        obstacle = disk_layout.symlinked_file(links[0], host.check_output('readlink -m -- "$1"', links[0]).strip())
    return disk_layout.build_layout(
        data, member, snap, wal, used=used, free=free, wal_free=wal_free, obstacle=obstacle, unmounted=unmounted
    )


def read_snapshot(host: Shell, path: str, name: str, *, in_full: bool) -> SnapshotEvidence:
    """Read a snapshot file on a host without Python."""
    with private_dirs.create("requorum-read-") as temp_dir:
        db = _read_db(host, path, temp_dir / "db", in_full=in_full)
    # Only a saved snapshot is known not to change during the transfer.
    if in_full and isinstance(db, DbEvidence) and db.saved_snapshot and db.known_checked is None:
        db = _verified_in_memory(host, db)
    return SnapshotEvidence(path=path, host=name, db=db)


def read_entries(host: Shell, wal_dir: str, first: int, last: int, max_bytes: int) -> tuple[bytes, ...]:
    """Fetch a host's WAL and return the encoded entries ``first`` to ``last``.

    ``max_bytes`` is ignored, because each call fetches the whole WAL.
    """
    directory, name = os.path.split(wal_dir) if waldir.is_wal_file(wal_dir) else (wal_dir, "")
    with private_dirs.create("requorum-read-") as temp_dir:
        _fetch_files(host, directory, str(temp_dir), *WAL_PATTERNS)
        return wal_reader.read_entries(str(temp_dir / name), first, last, 1 << 62)


def register() -> None:
    """Register this module's functions as the shell fallbacks for the survey's readers."""
    fallbacks: dict[Callable[..., Any], Callable[..., Any]] = {
        data_dir_reader.read_member: read_member,
        disk_layout.read_layout: read_layout,
        data_dir_reader.read_snapshot: read_snapshot,
        dbfile.read_facts: _read_facts,
        users.read_user: read_user,
        wal_reader.read_entries: read_entries,
        data_dir_reader.hash_sums: hash_sums,
    }
    connection.SHELL_FALLBACKS.update(fallbacks)


def _read_facts(host: Shell, path: str) -> dbfile.DbFacts:
    raise EtcdFileError(path, "the db cannot be read because the host has no Python", "no-python")
