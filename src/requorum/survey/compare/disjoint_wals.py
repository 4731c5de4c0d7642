"""Check whether members whose WALs share no entry are on the same timeline, by comparing their dbs.

If most members are reverted to an older state or restored by hand, the cluster continues without some acknowledged
writes. A stopped member may have the only copy of those writes. Once the cluster passes that member's index and
revision, the member appears to be merely lagging. If the WALs no longer overlap, only the dbs reveal the difference.
"""

from collections.abc import Iterator, Sequence

from requorum.evidence.model import Comparison, Fork, MemberEvidence
from requorum.evidence.timelines import wals_overlap
from requorum.survey.compare import pairwise
from requorum.survey.compare.pairwise import DbFile, LiveDb
from requorum.survey.compare.wals import ConnectionOf


def compare_all(
    members: Sequence[MemberEvidence], connection_of: ConnectionOf, forks: Sequence[Fork], *, live: bool
) -> tuple[Comparison, ...]:
    """Compare the dbs of members whose WALs do not overlap.

    Each db is compared with the one that has the highest revision. If ``live`` is set, stopped members are instead
    compared with the running voter that has the highest revision.
    """
    pairs = _live_pairs(members, connection_of, forks) if live else _stopped_pairs(members, connection_of, forks)
    return tuple(result for a, b in pairs for result in pairwise.compare(a, b, a.db.revision, "fork-point"))


def _live_pairs(
    members: Sequence[MemberEvidence], connection_of: ConnectionOf, forks: Sequence[Fork]
) -> Iterator[tuple[DbFile, DbFile | LiveDb]]:
    """Pair each stopped member's db with the db of the most up-to-date running voter.

    Skip a member if its WAL and the voter's WAL already show a shared history.
    """
    serving = [
        (status.revision, member.name, member)
        for member in members
        if (status := member.status) and status.leader and not status.learner
    ]
    if not serving:
        return
    _, _, newest = max(serving, key=lambda row: row[:2])
    reference = LiveDb(newest.name, connection_of(newest), newest)
    for member in members:
        db, process = member.sound_db, member.known_process
        if member is newest or db is None or (process and process.running):
            continue
        # A restore with the cluster's own token recreates the same first entries, whatever the snapshot contained.
        if not wals_overlap(member, newest, forks) or (_was_restored(member) and not _was_restored(newest)):
            yield DbFile(member.name, connection_of(member), db), reference


def _stopped_pairs(
    members: Sequence[MemberEvidence], connection_of: ConnectionOf, forks: Sequence[Fork]
) -> Iterator[tuple[DbFile, DbFile | LiveDb]]:
    """Yield the pairs of dbs to compare.

    Each db is paired with the one that has the highest revision. A pair is skipped if the WALs already show how the two
    dbs are related.
    """
    files = [(member, DbFile(member.name, connection_of(member), db)) for member in members if (db := member.sound_db)]
    readable = [(member, file) for member, file in files if file.host.has_python]
    if len(readable) < 2:
        return
    newest, reference = max(readable, key=lambda row: (row[1].db.revision, row[1].name))
    for member, file in files:
        if member is newest or file.db.revision > reference.db.revision or wals_overlap(member, newest, forks):
            continue
        # Between different clusters, a WAL that shows how its cluster began is better evidence than the records.
        wal = newest.wal
        if wal and wal.restored_at is not None and member.wal and member.wal.cluster_id != wal.cluster_id:
            continue
        yield file, reference


def _was_restored(member: MemberEvidence) -> bool:
    return bool(member.wal and member.wal.restored_at)
