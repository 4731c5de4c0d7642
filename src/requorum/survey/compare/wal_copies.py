"""Read the WALs that no member uses, and compare their contents with the other WALs.

To use WALs from another place, add that place to :func:`_locations`.
"""

import itertools
import os
import re
from collections.abc import Iterator, Sequence
from dataclasses import replace

from requorum.base.errors import RequorumError
from requorum.hosts.connection import Connection
from requorum.hosts.location import Location
from requorum.hosts.parallel import parallel_map
from requorum.survey.compare.merge import OpenPath
from requorum.survey.datafiles.files import as_archive
from requorum.survey.evidence.leftovers import CUT_OFF_LOG, FOREIGN, STRAY_WAL, LeftoverDir
from requorum.survey.evidence.model import (
    IndexRange,
    LogEvidence,
    MemberEvidence,
    SnapshotEvidence,
    WalCopy,
    known,
    wal_of,
)
from requorum.survey.evidence.wal_timeline import Disk
from requorum.survey.readers import bases, data_dir
from requorum.survey.readers import wal as wal_reader

MAX_COPIES = 24
MAX_PARALLEL_READS = 3
"""A WAL is held in memory while it is read, and all copies may be on one host."""
_RENAMED_WAL_DIR = re.compile(r"wal[^/]*/$")
_ELECTION_ENTRIES = 3
"""An allowance for the empty entries of the first leaders. Like bootstrap entries, they recur in every incarnation."""


def read_all(
    members: Sequence[MemberEvidence],
    snapshots: Sequence[SnapshotEvidence],
    open_path: OpenPath,
    key: bytes,
    *,
    only_ahead: bool,
) -> tuple[WalCopy, ...]:
    """Return the readable WAL copies. With ``only_ahead``, skip those that could only fill gaps.

    ``key`` must be the key with which the members' entries were hashed.
    """

    in_use = {Location(_host_of(member), member.known_log.wal_dir) for member in members if member.known_log}
    locations = [place for place in dict.fromkeys(_locations(members, snapshots, only_ahead)) if place not in in_use]
    found = parallel_map(lambda place: read_one(place, open_path, key), locations, limit=MAX_PARALLEL_READS)
    copies = [*itertools.islice(filter(None, found), MAX_COPIES)]
    disks: list[Disk] = [*members, *copies]
    return tuple(
        replace(
            copy,
            agrees_with=tuple(disk.name for disk in disks if disk is not copy and _agree(copy, disk, open_path, key)),
        )
        for copy in copies
    )


def read_one(place: Location, open_path: OpenPath, key: bytes) -> WalCopy | None:
    """Return a WAL copy, or None if it has no readable entry."""
    host, wal_dir = place.host, place.path
    try:
        wal = _read_wal(open_path(host, wal_dir), wal_dir, key)
    except (RequorumError, OSError):
        return None
    return WalCopy(host=host, path=wal_dir, wal=wal, data_origin=place.data_origin) if wal and wal.runs else None


def _read_wal(reader: Connection, wal_dir: str, key: bytes) -> LogEvidence | None:
    archive = as_archive(reader)
    if archive is None:
        return known(reader.call(bases.read_wal_copy, wal_dir, key)) if reader.has_python else None
    outline = archive.log.outline(wal_dir)
    if outline is None:
        return None
    writes = tuple(IndexRange(first=first, last=last) for first, last in archive.log.writes)
    return replace(wal_reader.describe(outline, archive.log.notable), possible_writes=writes)


def _host_of(member: MemberEvidence) -> str:
    """Return the member's host in the inventory, or an empty string if only its data dir was surveyed."""
    return member.host if member.known_config else ""


def _locations(
    members: Sequence[MemberEvidence], snapshots: Sequence[SnapshotEvidence], only_ahead: bool
) -> Iterator[Location]:
    """Yield each place that may have a WAL of this cluster."""
    for snapshot in snapshots:
        place = Location(
            snapshot.host, snapshot.wal_dir, "set-aside" if snapshot.data_origin == "set-aside" else "file"
        )
        if snapshot.wal_dir and (place.data_origin == "archive" or not (snapshot.found and only_ahead)):
            yield place
    wals = [member.known_log for member in members if member.known_log]
    last = max((wal.last for wal in wals), default=(0, 0))
    for member in members:
        if member.known_around is None:
            continue
        paths = [
            os.path.join(directory.path, wal_dir)
            for directory in member.known_around.folders
            if _is_of_cluster(directory, members)
            if not only_ahead or (directory.last_term, directory.last_index) > last
            for wal_dir in ("wal", "member/wal")
        ]
        paths += [
            file.path.rstrip("/")
            for file in member.known_around.files
            if file.kind == FOREIGN and _RENAMED_WAL_DIR.search(file.path)
        ]
        if not only_ahead:
            paths += [file.path for file in member.known_around.files if file.kind == CUT_OFF_LOG]
            paths += [
                os.path.join(run.path, name if name.endswith("-wal") else f"{name}/member/wal")
                for run in reversed(member.known_around.runs)
                for name in run.holds
                if not (wals and name.startswith("rolled-back"))  # the operator discarded those writes
            ]
        yield from (Location(_host_of(member), path, "set-aside") for path in paths)
        yield from (
            Location(_host_of(member), file.path) for file in member.known_around.files if file.kind == STRAY_WAL
        )


def _is_of_cluster(directory: LeftoverDir, members: Sequence[MemberEvidence]) -> bool:
    """Return whether a directory has the members' cluster ID or, if their WALs are no guide, one of their IDs or peer URLs."""
    wals = [member.known_log for member in members if member.known_log]
    if any(wal.cluster_id == directory.cluster_id for wal in wals):
        return True
    without_flags = len(members) > 1 and all(wal.restored_at == 1 for wal in wals)
    if not (without_flags or all(wal.unused_since_restore for wal in wals)):
        return False
    if wals and directory.inside and not directory.urls:
        return True  # an old cluster's WAL files name no member, and someone put these into the restored data dir
    ids = {peer.id for member in members if member.readable_db for peer in member.readable_db.peers}
    urls = {url for member in members if member.known_config for url in member.known_config.peer_urls}
    urls |= {url for wal in wals for peer in wal.peers if peer.id == wal.member_id for url in peer.peer_urls}
    return directory.member_id in ids or not urls.isdisjoint(directory.urls)


def _agree(copy: WalCopy, other: Disk, open_path: OpenPath, key: bytes) -> bool:
    """Return whether two WALs overlap, and have the same contents wherever they have the same index and term."""
    theirs = wal_of(other)
    if theirs is None or theirs.cluster_id != copy.wal.cluster_id:
        return False
    ranges = tuple(
        (max(own.first, entries.first), min(own.last, entries.last))
        for own in copy.wal.runs
        for entries in theirs.runs
        if own.term == entries.term and own.first <= entries.last and entries.first <= own.last
    )
    if max((last for _, last in ranges), default=0) <= len(copy.wal.founders) + _ELECTION_ENTRIES:
        return False
    try:
        own_sums, other_sums = (
            _hash_sums(open_path(host, wal.wal_dir), wal.wal_dir, key, ranges)
            for host, wal in ((copy.host, copy.wal), (other.host, theirs))
        )
    except (RequorumError, OSError):
        return False
    return own_sums == other_sums and None not in own_sums


def _hash_sums(
    reader: Connection, wal_dir: str, key: bytes, ranges: tuple[tuple[int, int], ...]
) -> tuple[int | None, ...]:
    if archive := as_archive(reader):
        return tuple(archive.log.hash_sum(key, first, last) for first, last in ranges)
    return reader.call(data_dir.hash_sums, wal_dir, ranges)
