"""What is to be looked for around each member, and which of the dbs found there are snapshots of this cluster."""

import os
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial

from requorum.deployments.values import Deployment
from requorum.errors import RequorumError
from requorum.etcdfiles.datadir import Layout
from requorum.evidence.leftovers import DB, RECEIVED_DB, FoundFile, FoundFolder, Leftovers
from requorum.evidence.model import (
    DbEvidence,
    LogEvidence,
    MemberEvidence,
    ProcessEvidence,
    SnapshotEvidence,
    Unknown,
)
from requorum.hosts.connection import Connection
from requorum.survey.readers import causes, data_dir, leftovers

MOST = 8
"""So many of the dbs that were found are read as snapshots, the newest ones."""


def look(
    connection: Connection,
    layout: Layout,
    log: LogEvidence | Unknown,
    running: ProcessEvidence,
    deployment: Deployment | None,
    others: Sequence[str],
) -> Leftovers | Unknown:
    """Look around one member on its host, in one call."""
    if not connection.has_python:
        return Unknown(code="no-python", unknown="there is no Python on its host to look around with")
    try:
        return connection.call(
            leftovers.look,
            layout.data_dir,
            layout.wal_dir,
            layout.inner,
            configs=deployment.files if deployment else (),
            units=deployment is not None and deployment.supervised,
            others=tuple(others),
            pids=running.pids,
            member_id=log.member_id if isinstance(log, LogEvidence) else 0,
            log_of=deployment.written_to if deployment else (),
        )
    except (RequorumError, OSError) as err:
        return causes.unknown_of(err)


def without_each_other(members: Sequence[MemberEvidence]) -> list[MemberEvidence]:
    """The members, none of them shown as something that was found around another on its host."""
    own = {(member.host, folder) for member in members for folder in _dirs(member)}
    out = []
    for member in members:
        found = member.around
        if isinstance(found, Leftovers):
            left = tuple(folder for folder in found.folders if (member.host, folder.path) not in own)
            member = replace(member, around=replace(found, folders=left))
        out.append(member)
    return out


def _dirs(member: MemberEvidence) -> tuple[str, ...]:
    if member.layout is None:
        return (member.data_dir, f"{member.data_dir}/member")
    return (member.layout.data_dir, f"{member.layout.data_dir}/member")


def snapshots(
    members: Sequence[MemberEvidence],
    given: Sequence[SnapshotEvidence],
    connection_of: Callable[[MemberEvidence], Connection],
    host_of: Callable[[MemberEvidence], str],
    *,
    in_full: bool,
) -> "list[partial[SnapshotEvidence]]":
    """The reading of what was found around the members and is of their cluster, as snapshots: the newest first.

    A db names no cluster. It is of this one when it names a member by an id that the cluster's logs know (ids are made anew by
    every restore); where no log and no db tells any, by a peer URL of the configurations.
    """
    ids, urls = _known(members)
    known = {(host_of(member), member.readable_db.path) for member in members if member.readable_db}
    known |= {(snapshot.host, snapshot.path) for snapshot in given}
    rows: list[tuple[str, MemberEvidence, str]] = []
    for member in members:
        for copy in _dbs(member.leftovers) if member.leftovers else ():
            path = copy.path if isinstance(copy, FoundFile) else copy.db
            ours = ids & set(copy.ids) if ids else urls & set(copy.urls)
            if ours and not copy.note and (host_of(member), path) not in known:
                known.add((host_of(member), path))
                rows.append((copy.modified, member, path))
    rows.sort(key=lambda row: row[0], reverse=True)
    return [
        partial(_read, connection_of(member), path, host_of(member), in_full=in_full and not _running(member, path))
        for _, member, path in rows[:MOST]
    ]


def _running(member: MemberEvidence, path: str) -> bool:
    """Whether a process may be writing to a file now: it has the files of the folder that this one lies in."""
    if member.leftovers is None:
        return False
    return any(os.path.dirname(file.path) == os.path.dirname(path) for file in member.leftovers.held)


def _read(connection: Connection, path: str, host: str, *, in_full: bool) -> SnapshotEvidence:
    try:
        read = connection.call(data_dir.read_snapshot, path, host, in_full=in_full)
    except (RequorumError, OSError) as err:
        return SnapshotEvidence(path=path, host=host, db=causes.unknown_of(err), found=True)
    return SnapshotEvidence(path=path, host=host, db=read.db, found=True)


def _dbs(found: Leftovers) -> "list[FoundFile | FoundFolder]":
    return [
        *(file for file in found.files if file.kind in (DB, RECEIVED_DB)),
        *(folder for folder in found.folders if folder.db),
    ]


def _known(members: Sequence[MemberEvidence]) -> tuple[set[int], set[str]]:
    """The members of this cluster: by id, as the logs of most members' cluster and the dbs beside them know them, and by peer
    URL, as the configurations do."""
    logs = [member.wal for member in members if member.wal and member.wal.cluster_id]
    clusters = Counter(log.cluster_id for log in logs).most_common(1)
    chosen = clusters[0][0] if clusters else 0
    ids: set[int] = set()
    for member in members:
        log, db = member.wal, member.db
        if isinstance(log, LogEvidence) and log.cluster_id:
            if log.cluster_id != chosen:
                continue
            ids |= {log.member_id, *(peer.id for peer in log.peers)}
            ids |= {member_id for voter_set in log.voter_sets for member_id in (*voter_set.voters, *voter_set.learners)}
        if isinstance(db, DbEvidence):
            ids |= {peer.id for peer in db.peers}
    urls = {url for member in members if member.known_config for url in member.known_config.peer_urls}
    return ids - {0}, urls
