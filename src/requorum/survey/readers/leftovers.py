"""Scan for files that etcd would not read: in a member's data dir, next to it, and at paths in its configuration.

The scan is read-only and does not follow symlinks. It is bounded, so only a few thousand files are examined, however
large a directory is. Skipped paths are reported. Runs on the hosts.

Earlier data dirs are found in env files, units, manifests and their backups, such as ``etcd.env.bak``,
``etcd.env.2024-01-01~`` and ``etcd.yaml.requorum-RUN``.
"""

from __future__ import annotations

import itertools
import os
import re
import time
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from requorum.etcd import datadir, messages
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.mvcc import dbfile
from requorum.etcd.protowire import WireError
from requorum.etcd.replay import v2keys
from requorum.etcd.wal import chain, waldir
from requorum.hosts.system import hidden_data, open_files, processes
from requorum.hosts.timeouts import time_limit
from requorum.survey.evidence.leftovers import DB, RECEIVED_DB, DisplacedFile, LeftoverDir, LeftoverFile, Leftovers
from requorum.survey.evidence.model import LogEvidence
from requorum.survey.readers import backup_jobs, leftover_runs, server_log
from requorum.survey.readers import wal as wal_reader
from requorum.survey.readers.leftover_scanner import Scanner, list_names, modified_time

MAX_DBS = 8
MAX_DIRECTORIES = 8
MAX_WAL_BYTES = 1 << 30
"""The size limit, in bytes, for reading a leftover WAL to find its last entry."""
DEFAULT_PEER_URL = "http://localhost:2380"
"""The URL that a restore without flags stores. It does not show which directories were the member's."""
HEADER_RECORDS = 8
"""The number of records at the start of a WAL to search for the member id."""


MAX_CONFIG_FILES = 60
MAX_CONFIG_BYTES = 1 << 20
UNIT_DIRECTORIES = ("/etc/systemd/system", "/usr/lib/systemd/system", "/lib/systemd/system")
MANIFEST_DIRECTORIES = ("/etc/kubernetes/manifests", "/etc/kubernetes/manifests.requorum", "/etc/kubernetes")
_DATA_DIR_SETTING = re.compile(
    rb"""(?:ETCD_DATA_DIR\s*[=:]|data-dir["']?\s*[=:]|--data-dir\s)\s*["']?(/[^\s"',;#]+)"""
    rb"""|path["']?\s*:\s*["']?(/[^\s"',;#]*etcd[^\s"',;#]*)"""
)


@time_limit(120.0)
def scan(
    data_dir: str,
    wal_dir: str,
    inner: str = "member",
    *,
    configs: Sequence[str] = (),
    units: bool = False,
    others: Sequence[str] = (),
    pids: Sequence[int] = (),
    member_id: int = 0,
    log_of: Sequence[str] = (),
    unit_dirs: Sequence[tuple[str, str]] = (),
    found_dirs: Sequence[tuple[str, str]] = (),
) -> Leftovers:
    """Scan for one member's leftover files and directories.

    - ``configs``: the member's configuration files, which are searched for earlier data dirs.
    - ``units``: also search the host's etcd units and manifests, and its cron jobs and timers.
    - ``others``: directories to skip because they are surveyed separately.
    - ``pids``: the processes that use the member's files.
    - ``unit_dirs``: the data dirs of stopped and disabled units, each with its unit.
    - ``found_dirs``: the data dirs that were found outside a container's volumes, each with its origin.

    A sibling directory is ignored unless it has a similar name, the same ``member_id`` or one of the member's peer
    URLs.
    """
    layout = datadir.layout_of(data_dir, wal_dir, inner)
    scanner = Scanner(layout, others)
    if inner == "member":
        scanner.scan_data_dir(scanner.data_dir)
        scanner.scan_relocated(layout.snap_dir, "member/snap")
        scanner.scan_relocated(layout.wal_dir, "member/wal")
        for path, file in {**find_old_data_dirs(configs, units), **dict(unit_dirs)}.items():
            scanner.check_directory(path, file)
        for path, _ in found_dirs:
            scanner.check_directory(path, deep=False)
        empty = not os.path.exists(layout.db) and not list_names(layout.wal_dir)
        scanner.scan_parent(empty=empty)
    else:
        for directory in (layout.snap_dir, layout.wal_dir):
            for entry in scanner.entries(directory):
                scanner.check_etcd_file(entry)
        if inner:  # a data dir whose member directory was renamed
            scanner.others.add(os.path.realpath(os.path.join(data_dir, inner)))
            scanner.scan_data_dir(scanner.data_dir)
            scanner.scan_parent(empty=False)
    keys = v2keys.read(layout.snap_dir, layout.wal_dir)
    if keys.read_error:
        scanner.skip(layout.wal_dir, f"the search for v2 keys is incomplete: {keys.read_error}")
    held = find_displaced_files(layout, pids)
    hidden_by = (
        hidden_data.find_hiding_mount([layout.data_dir, layout.snap_dir, layout.wal_dir], pids) if held else None
    )
    folders = _describe_directories(scanner, member_id, _urls_of(layout.db, member_id))
    unit_of = {os.path.realpath(path): unit for path, unit in unit_dirs}
    return Leftovers(
        files=tuple(_describe_files(scanner)),
        folders=tuple(
            replace(it, unit=unit_of.get(os.path.realpath(it.path), ""), origin=dict(found_dirs).get(it.path, ""))
            for it in folders
        ),
        runs=tuple(leftover_runs.find(scanner)),
        held=tuple(file for file in held if file.deleted or not hidden_by),
        hidden_by=hidden_by,
        backup_jobs=backup_jobs.find(data_dir) if units else (),
        v2_keys=keys.count,
        v2_some=keys.examples,
        v2_requests=keys.requests,
        unread=tuple(scanner.unread),
        written=server_log.read(log_of),
        created=_member_dir_time(layout),
    )


def _member_dir_time(layout: datadir.Layout) -> float:
    try:
        return os.stat(os.path.dirname(layout.snap_dir)).st_mtime
    except OSError:
        return 0.0


def _db_fields(path: str) -> dict[str, Any]:
    """Read a leftover db's metadata and return it as a dict. The ``note`` key describes any read error or damage."""
    try:
        facts = dbfile.read_facts(path)
    except EtcdFileError as err:
        return {"note": err.why}
    return {
        "revision": facts.revision,
        "consistent_index": facts.consistent_index,
        "ids": tuple(member.id for member in facts.members),
        "urls": tuple(url for member in facts.members for url in member.peer_urls),
        "note": facts.damage[0].detail if facts.damage else "",
    }


def _describe_files(scanner: Scanner) -> Iterator[LeftoverFile]:
    """Yield the leftover files. Read db metadata only for the ``MAX_DBS`` most recently modified dbs."""
    dbs = sorted((file for file in scanner.files if file.kind in (DB, RECEIVED_DB)), key=lambda file: file.modified)
    newest = {file.path for file in dbs[-MAX_DBS:]}
    for file in scanner.files:
        if file.path not in newest:
            if file.kind in (DB, RECEIVED_DB):
                scanner.skip(file.path, f"only the {MAX_DBS} newest leftover dbs are inspected")
            yield file
            continue
        fields = {
            "path": file.path,
            "kind": file.kind,
            "inside": file.inside,
            "size": file.size,
            "modified": file.modified,
        }
        yield LeftoverFile(**fields, **_db_fields(file.path))  # type: ignore[arg-type]


def _describe_directories(scanner: Scanner, member_id: int, urls: set[str]) -> Iterator[LeftoverDir]:
    """Yield the leftover directories with their metadata.

    A directory next to the data dir may have an unrelated name. Such a directory is included only if its files match
    ``member_id`` or ``urls``.
    """
    for number, directory in enumerate(scanner.directories.values()):
        if number >= MAX_DIRECTORIES:
            if directory.path not in scanner.unrelated:
                scanner.skip(directory.path, f"only the first {MAX_DIRECTORIES} leftover directories are inspected")
            continue
        if directory.path not in scanner.unrelated or _belongs_to_member(directory.path, member_id, urls):
            yield _describe_directory(directory, scanner)
        elif not os.path.exists(_layout(directory.path).db):
            described = _describe_directory(directory, scanner)
            if urls & set(described.urls) or urls == {DEFAULT_PEER_URL}:
                yield described


def _belongs_to_member(path: str, member_id: int, urls: set[str]) -> bool:
    """Return whether a directory holds this member's data.

    Either the member ID or a peer URL must match. Peer URLs are checked because a restore can change the member ID.
    """
    owner_id = _wal_member_id(path)
    return (owner_id == member_id and owner_id > 0) or bool(urls & _urls_of(_layout(path).db, owner_id))


def _layout(path: str) -> datadir.Layout:
    return datadir.layout_of(path, None, "" if datadir.is_member_dir(path) else "member")


def _urls_of(db: str, member_id: int) -> set[str]:
    """Return a member's peer URLs as recorded in a db."""
    try:
        return {url for member in dbfile.read_facts(db).members if member.id == member_id for url in member.peer_urls}
    except EtcdFileError:
        return set()


def _wal_member_id(path: str) -> int:
    """Return the member id at the start of a directory's WAL, or 0 if it cannot be read."""
    try:
        for record in itertools.islice(waldir.records_of(_layout(path).wal_dir), HEADER_RECORDS):
            if record.type == chain.METADATA and record.sound:
                return messages.decode_wal_metadata(record.data)[0]
    except (EtcdFileError, OSError, WireError):
        pass
    return 0


def _describe_directory(directory: LeftoverDir, scanner: Scanner) -> LeftoverDir:
    layout = _layout(directory.path)
    fields: dict[str, Any] = {"path": directory.path, "inside": directory.inside, "named_in": directory.named_in}
    facts = None
    if os.path.exists(layout.db):
        fields.update(db=layout.db, modified=modified_time(os.stat(layout.db)), **_db_fields(layout.db))
        try:
            facts = dbfile.read_facts(layout.db)
        except EtcdFileError:
            facts = None
    try:
        size = sum(os.stat(segment.path).st_size for segment in waldir.segments_of(layout.wal_dir))
        if size > MAX_WAL_BYTES or time.monotonic() > scanner.deadline:
            scanner.skip(
                layout.wal_dir,
                f"the WAL is larger than {MAX_WAL_BYTES >> 30} GiB, or the scan for leftover files timed out",
            )
            return LeftoverDir(**fields)
        _, wal = wal_reader.read(layout, facts, in_full=False)
    except (EtcdFileError, OSError) as err:
        fields.setdefault("note", str(err))  # if there is a db, the note describes only the db
        return LeftoverDir(**fields)
    if isinstance(wal, LogEvidence):
        fields.update(
            cluster_id=wal.cluster_id, member_id=wal.member_id, last_term=wal.last_term, last_index=wal.last_index
        )
        fields.setdefault("urls", tuple(url for peer in wal.peers for url in peer.peer_urls))
    else:
        fields.setdefault("note", wal.unknown)
    return LeftoverDir(**fields)


def has_displaced_files(layout: datadir.Layout) -> bool:
    """Return whether an etcd that was started on the data dir has files open that were deleted or moved."""
    holders = processes.find_holders([Path(layout.data_dir), Path(layout.wal_dir)])
    return bool(find_displaced_files(layout, [holder.pid for holder in holders]))


def find_displaced_files(layout: datadir.Layout, pids: Sequence[int]) -> tuple[DisplacedFile, ...]:
    """Return the etcd files that the processes still have open but that were deleted or moved out of the data dir."""
    if not any(pids):
        return ()
    directories = [Path(layout.data_dir), Path(layout.wal_dir)]
    inodes = processes.list_inodes(directories)
    unlisted = [(pid, file) for pid in pids if pid for file in open_files.find_displaced(pid, inodes)]
    if unlisted:  # a defragmentation may have created a new db since the first listing
        inodes = processes.list_inodes(directories)
    return tuple(
        DisplacedFile(
            pid=pid,
            fd=file.fd,
            path=file.path,
            deleted=file.deleted,
            in_container=hidden_data.is_in_container(pid, file),
        )
        for pid, file in unlisted
        if file.inode not in inodes
    )


def find_old_data_dirs(configs: Sequence[str], units: bool) -> dict[str, str]:
    """Map each path that looks like a data dir to the configuration file that mentions it.

    With ``units``, search the host's etcd units and manifests as well as ``configs``.
    """
    sources: dict[str, str] = {}
    for file in _config_files(configs, units)[:MAX_CONFIG_FILES]:
        for path in _paths_in(file):
            sources.setdefault(os.path.normpath(path), file)
    return sources


def _config_files(configs: Sequence[str], units: bool) -> list[str]:
    """Return the paths of etcd's configuration files and of backups next to them, such as ``etcd.env.bak``."""
    paths = []
    for config in configs:
        directory, name = os.path.split(config)
        paths += [os.path.join(directory, path) for path in _names_in(directory) if path.lstrip(".").startswith(name)]
    for directory in (*UNIT_DIRECTORIES, *MANIFEST_DIRECTORIES) if units else ():
        paths += [os.path.join(directory, path) for path in _names_in(directory) if path.startswith("etcd")]
    for path in list(paths):
        if os.path.isdir(path):
            paths += [os.path.join(path, name) for name in _names_in(path)]
    return [path for path in dict.fromkeys(paths) if os.path.isfile(path)]


def _names_in(directory: str) -> list[str]:
    try:
        return sorted(os.listdir(directory))
    except OSError:
        return []


def _paths_in(file: str) -> list[str]:
    try:
        with open(file, "rb") as stream:
            return [
                os.fsdecode(data_dir or volume_path)
                for data_dir, volume_path in _DATA_DIR_SETTING.findall(stream.read(MAX_CONFIG_BYTES))
            ]
    except OSError:
        return []
