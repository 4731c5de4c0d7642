"""Compare the contents of the members' WALs. Entries with the same index and term must be identical.

If two WALs share no entry, the members' dbs show whether they are on the same timeline.
"""

import itertools
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence

from requorum.base.errors import RequorumError
from requorum.hosts.connection import Connection
from requorum.hosts.parallel import parallel_map
from requorum.survey.compare import pairwise
from requorum.survey.compare.pairwise import DbFile, LiveDb
from requorum.survey.evidence.model import Comparison, Fork, LogEvidence, MemberEvidence
from requorum.survey.evidence.timelines import wals_overlap
from requorum.survey.readers import data_dir

PARTS = 16
"""The number of subranges to compare in each round of the search for the first differing WAL entry."""
ConnectionOf = Callable[[MemberEvidence], Connection]
Range = tuple[int, int]
_Sums = dict[str, tuple[int | None, ...]]


def find_forks(members: Sequence[MemberEvidence], connection_of: ConnectionOf) -> tuple[Fork, ...]:
    """Return the fork points at which members of one cluster have different entries with the same index and term.

    For each index range that several WALs share, each host returns the sum of its entries' keyed hashes, so no entries
    are transferred. (For a host without Python, the sum is computed locally.) A range whose sums differ is split
    repeatedly until the first differing entry is found.

    Fixed blocks would not work, because members retain different ranges.
    """
    clusters = sorted({member.known_log.cluster_id for member in members if member.known_log})
    fork_points: list[Fork] = []
    for cluster in clusters:
        fork_points += _find_forks_in(
            [member for member in members if member.known_log and member.known_log.cluster_id == cluster],
            connection_of,
        )
    return tuple(fork_points)


def _find_forks_in(group: Sequence[MemberEvidence], connection_of: ConnectionOf) -> list[Fork]:
    if len(group) < 2:
        return []
    shared = _shared_ranges(group)
    sums = _hash_sums(group, [(first, last) for first, last, _, _ in shared], connection_of) if shared else {}
    for position, (first, last, term, holders) in enumerate(shared):
        if len({sums[it.name][position] for it in holders if it.name in sums} - {None}) > 1:
            fork = _first_difference(holders, (first, last), term, connection_of)
            rest = [member for member in group if not any(member.name in names for names in fork.groups)]
            fork_points = [fork]
            for names in fork.groups:
                fork_points += _find_forks_in(
                    [*(member for member in group if member.name in names), *rest], connection_of
                )
            return fork_points
    return []


def _shared_ranges(group: Sequence[MemberEvidence]) -> list[tuple[int, int, int, list[MemberEvidence]]]:
    """Return ``(first, last, term, members)`` for each index range in which several WALs have the same term, in order."""
    boundaries = set()
    for member in group:
        for term_range in _wal_of(member).runs:
            boundaries |= {term_range.first, term_range.last + 1}
    edges = sorted(boundaries)
    ranges = []
    for first, stop in itertools.pairwise(edges):
        holders: dict[int, list[MemberEvidence]] = defaultdict(list)
        for member in group:
            for term_range in _wal_of(member).runs:
                if term_range.first <= first and stop - 1 <= term_range.last:
                    holders[term_range.term].append(member)
        ranges += [(first, stop - 1, term, members) for term, members in holders.items() if len(members) > 1]
    return ranges


def _wal_of(member: MemberEvidence) -> LogEvidence:
    assert member.known_log
    return member.known_log


def _hash_sums(holders: Sequence[MemberEvidence], ranges: Sequence[Range], connection_of: ConnectionOf) -> _Sums:
    def ask(member: MemberEvidence) -> tuple[int | None, ...] | None:
        try:
            return connection_of(member).call(data_dir.hash_sums, _wal_of(member).wal_dir, tuple(ranges))
        except RequorumError:
            return None

    answers = zip(holders, parallel_map(ask, holders), strict=True)
    return {member.name: sums for member, sums in answers if sums is not None}


def _first_difference(
    holders: Sequence[MemberEvidence], index_range: Range, term: int, connection_of: ConnectionOf
) -> Fork:
    """Find the first entry in a range that differs between members, and group the members by its content."""
    ranges, fork = [index_range], Fork(index=index_range[0], term=term, groups=())
    while True:
        sums = _hash_sums(holders, ranges, connection_of)
        differing = [n for n in range(len(ranges)) if len({values[n] for values in sums.values()} - {None}) > 1]
        if not differing:
            return fork  # a host has stopped responding
        first, last = ranges[differing[0]]
        groups: dict[int, list[str]] = defaultdict(list)
        for name, values in sums.items():
            value = values[differing[0]]
            if value is not None:
                groups[value].append(name)
        fork = Fork(index=first, term=term, groups=tuple(sorted(tuple(sorted(group)) for group in groups.values())))
        if first == last:
            return fork
        step = -(-(last - first + 1) // PARTS)
        ranges = [(low, min(low + step - 1, last)) for low in range(first, last + 1, step)]


def compare_disjoint(
    members: Sequence[MemberEvidence], connection_of: ConnectionOf, forks: Sequence[Fork], *, live: bool
) -> tuple[Comparison, ...]:
    """Compare the dbs of members whose WALs do not overlap.

    Each db is compared with the one that has the highest revision. If ``live`` is set, stopped members are instead
    compared with the running voter that has the highest revision.

    If most members are reverted to an older state or restored by hand, the cluster continues without some acknowledged
    writes. A stopped member may have the only copy of those writes. Once the cluster passes that member's index and
    revision, the member appears to be merely lagging. If the WALs no longer overlap, only the dbs reveal the
    difference.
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
        if (status := member.known_live) and status.leader and not status.learner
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
        wal = newest.known_log
        if wal and wal.restored_at is not None and member.known_log and member.known_log.cluster_id != wal.cluster_id:
            continue
        yield file, reference


def _was_restored(member: MemberEvidence) -> bool:
    return bool(member.known_log and member.known_log.restored_at)
