"""Scan each host for leftover etcd files, such as old data dirs and copies of dbs."""

import os
from collections.abc import Mapping, Sequence
from dataclasses import replace

from requorum.base.errors import RequorumError
from requorum.deployments import kinds, units
from requorum.deployments.storage import Storage
from requorum.deployments.systemd.values import DEFAULT_UNIT
from requorum.deployments.values import Deployment
from requorum.etcd.datadir import Layout
from requorum.hosts.connection import Connection
from requorum.survey.evidence.leftovers import DB, RECEIVED_DB, LeftoverDir, LeftoverFile, Leftovers, UnreadPath
from requorum.survey.evidence.model import LogEvidence, MemberEvidence, ProcessEvidence, Unknown
from requorum.survey.readers import causes, leftovers


def scan(
    connection: Connection,
    layout: Layout,
    wal: LogEvidence | Unknown,
    process: ProcessEvidence,
    deployment: Deployment | None,
    others: Sequence[str],
) -> Leftovers | Unknown:
    """Scan a member's host for leftover etcd files, such as old data dirs and snapshots."""
    if not connection.has_python:
        return Unknown(code="no-python", unknown="not scanned for leftover files: the host has no Python")
    storage = kinds.storage_of(deployment) if deployment else Storage()

    def scan_with(unit_dirs: Mapping[str, str]) -> Leftovers:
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
            unit_dirs=tuple(unit_dirs.items()),
            found_dirs=storage.found,
        )

    try:
        found = scan_with({})
        own = deployment.units if deployment else ()
        # Listing the units takes time, so it needs a sign that the host has a second one.
        has_sign = own != (DEFAULT_UNIT,) or any(not folder.inside for folder in found.folders)
        idle = units.find_idle(connection, own) if own and has_sign else {}
        found = scan_with(idle) if idle else found
    except (RequorumError, OSError) as err:
        return causes.unknown_of(err)
    return replace(
        found,
        files=tuple(file for file in found.files if file.path not in map(str, storage.own_files)),
        unread=(*found.unread, *(UnreadPath(path=place, why=why) for place, why in storage.unsearched)),
    )


def drop_member_dirs(members: Sequence[MemberEvidence]) -> list[MemberEvidence]:
    """Remove the members' current data dirs from the lists of leftover directories, and return the updated members."""
    data_dirs = {(member.host, directory) for member in members for directory in _own_dirs(member)}
    filtered = []
    for member in members:
        if scan_result := member.known_around:
            remaining = tuple(
                directory for directory in scan_result.folders if (member.host, directory.path) not in data_dirs
            )
            member = replace(member, around=replace(scan_result, folders=remaining))
        filtered.append(member)
    return filtered


def _own_dirs(member: MemberEvidence) -> tuple[str, ...]:
    path = member.known_place.data_dir if member.known_place else member.data_dir
    return path, f"{path}/member"


def may_be_in_use(member: MemberEvidence, path: str) -> bool:
    """Return whether a running etcd has a file open in the directory of ``path``, and so may be writing to ``path``."""
    if member.known_around is None:
        return False
    return any(os.path.dirname(file.path) == os.path.dirname(path) for file in member.known_around.held)


def dbs(member: MemberEvidence) -> dict[str, LeftoverFile | LeftoverDir]:
    """Return the leftover dbs in and next to a member's data dir, by path. Those of other volumes are only offered."""
    scan_result = member.known_around or Leftovers()
    return {
        **{file.path: file for file in scan_result.files if file.kind in (DB, RECEIVED_DB)},
        **{directory.db: directory for directory in scan_result.folders if directory.db and not directory.origin},
    }
