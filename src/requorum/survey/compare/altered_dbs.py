"""Look for altered records in a db whose history no single WAL covers, using all members' files and the backups."""

import contextlib
import secrets
from collections.abc import Callable, Sequence

from requorum.base.errors import RequorumError
from requorum.etcd import datadir
from requorum.etcd.replay.provenance import MIN_MATCHES
from requorum.hosts.connection import Connection
from requorum.survey.compare import merge
from requorum.survey.compare.wals import ConnectionOf
from requorum.survey.evidence.model import DbEvidence, Fork, IndexRange, MemberEvidence, SnapshotEvidence, WalSlice
from requorum.survey.evidence.ranges import IndexSet, minus, union, within
from requorum.survey.evidence.timelines import shared_applied_index
from requorum.survey.readers import originals

MAX_BACKUPS = 3
"""The number of backups, highest revision first, that a db's records are compared with."""


def check_against_wals(
    member: MemberEvidence,
    db: DbEvidence,
    members: Sequence[MemberEvidence],
    connection_of: ConnectionOf,
    forks: Sequence[Fork],
) -> str:
    """Describe a record that differs from its entry in any member's WAL, or return an empty string."""
    wals = {other.name: (connection_of(other), other.known_log.wal_dir) for other in members if other.known_log}
    single_cluster = len({other.known_log.cluster_id for other in members if other.known_log}) == 1
    covered = _intact_entries(member)
    entries: tuple[bytes, ...] = ()
    for other in members:
        if other.known_log is None:
            continue
        shared = min(
            shared_applied_index(member, db, other, other.known_log, single_cluster, forks), db.consistent_index
        )
        wanted = minus(within(_intact_entries(other), 1, shared), covered)
        slices = [WalSlice(member=other.name, first=gap.first, last=gap.last, why="") for gap in wanted]
        budget = merge.MAX_PEER_WAL_BYTES - sum(map(len, entries))
        with contextlib.suppress(RequorumError):
            if fetched := merge.fetch_entries(slices, wals.__getitem__, budget):
                entries, covered = entries + fetched, union(covered, wanted)
    with contextlib.suppress(RequorumError):
        return connection_of(member).call(originals.compare_with_wals, db.path, _wal_dir(member), entries)
    return ""


def check_against_copies(
    member: MemberEvidence,
    db: DbEvidence,
    settled: int,
    members: Sequence[MemberEvidence],
    connection_of: ConnectionOf,
    snapshots: Sequence[SnapshotEvidence],
    host_of: Callable[[SnapshotEvidence], Connection],
) -> str:
    """Describe a record after revision ``settled`` that differs from another copy of it, or return an empty string.

    The copies are in checksummed backups and in the damaged dbs of ``members``. A damaged db may itself be wrong, so it
    counts only if no other copy confirms the record.
    """
    backups = [
        (snapshot, backup)
        for snapshot in snapshots
        if (backup := snapshot.sound_db)
        and backup.known_checked
        and backup.known_checked.trailer
        and backup.revision > settled
    ]
    host, key, all_hashes = connection_of(member), secrets.token_bytes(32), b""
    for snapshot, backup in sorted(backups, key=lambda pair: -pair[1].revision)[:MAX_BACKUPS]:
        with contextlib.suppress(RequorumError):
            hashes = host_of(snapshot).call(originals.hash_backup, backup.path, settled - MIN_MATCHES, key)
            revision = host.call(originals.compare_with_backup, db.path, _wal_dir(member), hashes, key, b"")
            if revision > settled:
                return f"revision {revision} in the db matches no WAL entry and differs from {snapshot.name}"
            all_hashes += hashes
    damaged = {}
    for other in members:
        if other.sound_db is None and (other.readable_db or other.known_log):
            path = other.readable_db.path if other.readable_db else datadir.layout_of(other.data_dir).db
            with contextlib.suppress(RequorumError):
                peer = connection_of(other)
                if peer.has_python and (
                    hashes := peer.call(originals.hash_damaged_db, path, settled - MIN_MATCHES, key)
                ):
                    damaged[other.name] = hashes
                    all_hashes += hashes
    for name, hashes in damaged.items():
        with contextlib.suppress(RequorumError):
            revision = host.call(originals.compare_with_backup, db.path, _wal_dir(member), hashes, key, all_hashes)
            if revision > settled:
                return f"revision {revision} in the db differs from {name}'s damaged db, and either may be wrong"
    return ""


def _intact_entries(member: MemberEvidence) -> IndexSet:
    return (
        union([IndexRange(first=run.first, last=run.last) for run in member.known_log.runs]) if member.known_log else ()
    )


def _wal_dir(member: MemberEvidence) -> str:
    return member.known_log.wal_dir if member.known_log else ""
