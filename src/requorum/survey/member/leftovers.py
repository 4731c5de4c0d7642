"""Scan each host for leftover etcd files, such as old data dirs, and select the dbs that can serve as snapshots."""

import os
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial

from requorum.deployments.values import Deployment
from requorum.errors import RequorumError
from requorum.etcdfiles.datadir import Layout
from requorum.evidence.leftovers import DB, RECEIVED_DB, LeftoverDir, LeftoverFile, Leftovers
from requorum.evidence.model import (
    LogEvidence,
    MemberEvidence,
    ProcessEvidence,
    SnapshotEvidence,
    Unknown,
)
from requorum.hosts.connection import Connection
from requorum.survey.readers import causes, data_dir, leftovers

MAX_SNAPSHOTS = 8
"""The maximum number of leftover dbs to read as snapshots. The newest are chosen."""


def scan(
    connection: Connection,
    layout: Layout,
    wal: LogEvidence | Unknown,
    process: ProcessEvidence,
    deployment: Deployment | None,
    others: Sequence[str],
) -> Leftovers | Unknown:
    """Scan a member's host for leftover etcd files, such as old data dirs and snapshots, in a single remote call."""
    if not connection.has_python:
        return Unknown(code="no-python", unknown="not scanned for leftover files: the host has no Python")
    try:
        return connection.call(
            leftovers.scan,
            layout.data_dir,
            layout.wal_dir,
            layout.inner,
            configs=deployment.files if deployment else (),
            units=deployment is not None and deployment.supervised,
            others=tuple(others),
            pids=process.pids,
            member_id=wal.member_id if isinstance(wal, LogEvidence) else 0,
            log_of=deployment.written_to if deployment else (),
        )
    except (RequorumError, OSError) as err:
        return causes.unknown_of(err)


def drop_member_dirs(members: Sequence[MemberEvidence]) -> list[MemberEvidence]:
    """Remove the members' current data dirs from the lists of leftover directories, and return the updated members."""
    data_dirs = {(member.host, directory) for member in members for directory in _own_dirs(member)}
    filtered = []
    for member in members:
        if scan_result := member.leftovers:
            remaining = tuple(
                directory for directory in scan_result.folders if (member.host, directory.path) not in data_dirs
            )
            member = replace(member, around=replace(scan_result, folders=remaining))
        filtered.append(member)
    return filtered


def _own_dirs(member: MemberEvidence) -> tuple[str, ...]:
    path = member.layout.data_dir if member.layout else member.data_dir
    return path, f"{path}/member"


def snapshot_jobs(
    members: Sequence[MemberEvidence],
    given: Sequence[SnapshotEvidence],
    connection_of: Callable[[MemberEvidence], Connection],
    host_of: Callable[[MemberEvidence], str],
    *,
    in_full: bool,
) -> "list[partial[SnapshotEvidence]]":
    """Return jobs that read this cluster's leftover dbs as snapshots, newest first.

    A db does not store its cluster ID, so it is matched by its member list, which must include one of this cluster's
    member IDs. Every restore creates new member IDs. If no IDs are known, the configured peer URLs are matched instead.
    """
    ids, urls = _cluster_identity(members)
    known_paths = {(host_of(member), member.readable_db.path) for member in members if member.readable_db}
    known_paths |= {(snapshot.host, snapshot.path) for snapshot in given}
    candidates: list[tuple[str, MemberEvidence, str]] = []
    for member in members:
        for copy in _leftover_dbs(member.leftovers) if member.leftovers else ():
            path = copy.path if isinstance(copy, LeftoverFile) else copy.db
            in_cluster = ids & set(copy.ids) if ids else urls & set(copy.urls)
            if in_cluster and not copy.note and (host_of(member), path) not in known_paths:
                known_paths.add((host_of(member), path))
                candidates.append((copy.modified, member, path))
    candidates.sort(key=lambda row: row[0], reverse=True)
    return [
        partial(
            _read_snapshot,
            connection_of(member),
            path,
            host_of(member),
            in_full=in_full and not _may_be_in_use(member, path),
        )
        for _, member, path in candidates[:MAX_SNAPSHOTS]
    ]


def _may_be_in_use(member: MemberEvidence, path: str) -> bool:
    """Return whether a running etcd has a file open in the directory of ``path``, and so may be writing to ``path``."""
    if member.leftovers is None:
        return False
    return any(os.path.dirname(file.path) == os.path.dirname(path) for file in member.leftovers.held)


def _read_snapshot(connection: Connection, path: str, host: str, *, in_full: bool) -> SnapshotEvidence:
    try:
        snapshot = connection.call(data_dir.read_snapshot, path, host, in_full=in_full)
    except (RequorumError, OSError) as err:
        return SnapshotEvidence(path=path, host=host, db=causes.unknown_of(err), found=True)
    return SnapshotEvidence(path=path, host=host, db=snapshot.db, found=True)


def _leftover_dbs(scan_result: Leftovers) -> "list[LeftoverFile | LeftoverDir]":
    return [
        *(file for file in scan_result.files if file.kind in (DB, RECEIVED_DB)),
        *(directory for directory in scan_result.folders if directory.db),
    ]


def _cluster_identity(members: Sequence[MemberEvidence]) -> tuple[set[int], set[str]]:
    """Return the member ids and the configured peer URLs of this cluster.

    The ids come from the WALs and dbs. Members whose WAL does not have the most common cluster id are ignored.
    """
    wals = [member.wal for member in members if member.wal and member.wal.cluster_id]
    clusters = Counter(wal.cluster_id for wal in wals).most_common(1)
    cluster_id = clusters[0][0] if clusters else 0
    ids: set[int] = set()
    for member in members:
        wal, db = member.wal, member.readable_db
        if wal and wal.cluster_id:
            if wal.cluster_id != cluster_id:
                continue
            ids |= {wal.member_id, *(peer.id for peer in wal.peers)}
            ids |= {member_id for voter_set in wal.voter_sets for member_id in (*voter_set.voters, *voter_set.learners)}
        if db:
            ids |= {peer.id for peer in db.peers}
    urls = {url for member in members if member.known_config for url in member.known_config.peer_urls}
    return ids - {0}, urls
