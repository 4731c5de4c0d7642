"""Compare what the members' logs hold, not what they say of it: the same index and term must hold the same bytes.

Whoever read a log (its host, unless that has no Python) sums keyed hashes of entries over the ranges that several logs hold;
the sums are compared, and where they differ the range is cut in parts until the first entry that differs is known. Entries go
nowhere.
"""

import itertools
from collections import defaultdict
from collections.abc import Callable, Sequence

from requorum.errors import RequorumError
from requorum.evidence.model import Fork, LogEvidence, MemberEvidence
from requorum.hosts.connection import Connection
from requorum.survey.readers import data_dir

PARTS = 16
"""Into so many parts a range that differs is cut at a time."""
ConnectionOf = Callable[[MemberEvidence], Connection]
Range = tuple[int, int]
_Sums = dict[str, tuple[int | None, ...]]


def forks(members: Sequence[MemberEvidence], connection_of: ConnectionOf) -> tuple[Fork, ...]:
    """Where the histories of the members of each cluster part, under the same index and term."""
    clusters = sorted({member.wal.cluster_id for member in members if member.wal})
    found: list[Fork] = []
    for cluster in clusters:
        found += _forks(
            [member for member in members if member.wal and member.wal.cluster_id == cluster],
            connection_of,
        )
    return tuple(found)


def _forks(group: Sequence[MemberEvidence], connection_of: ConnectionOf) -> list[Fork]:
    if len(group) < 2:
        return []
    for first, last, term, holders in _shared(group):
        if _differ(holders, (first, last), connection_of):
            fork = _first(holders, (first, last), term, connection_of)
            rest = [member for member in group if not any(member.name in names for names in fork.groups)]
            out = [fork]
            for names in fork.groups:
                out += _forks([*(member for member in group if member.name in names), *rest], connection_of)
            return out
    return []


def _shared(group: Sequence[MemberEvidence]) -> list[tuple[int, int, int, list[MemberEvidence]]]:
    """The ranges of one term that the same two or more logs hold, in order."""
    cuts = set()
    for member in group:
        for run in _log(member).runs:
            cuts |= {run.first, run.last + 1}
    edges = sorted(cuts)
    out = []
    for first, behind in itertools.pairwise(edges):
        holders: dict[int, list[MemberEvidence]] = defaultdict(list)
        for member in group:
            for run in _log(member).runs:
                if run.first <= first and behind - 1 <= run.last:
                    holders[run.term].append(member)
        out += [(first, behind - 1, term, some) for term, some in holders.items() if len(some) > 1]
    return out


def _log(member: MemberEvidence) -> LogEvidence:
    assert member.wal
    return member.wal


def _sums(holders: Sequence[MemberEvidence], ranges: Sequence[Range], connection_of: ConnectionOf) -> _Sums:
    out: _Sums = {}
    for member in holders:
        try:
            out[member.name] = connection_of(member).call(data_dir.sums, _log(member).wal_dir, tuple(ranges))
        except RequorumError:
            continue
    return out


def _differ(holders: Sequence[MemberEvidence], where: Range, connection_of: ConnectionOf) -> bool:
    sums = {values[0] for values in _sums(holders, [where], connection_of).values()} - {None}
    return len(sums) > 1


def _first(holders: Sequence[MemberEvidence], where: Range, term: int, connection_of: ConnectionOf) -> Fork:
    """The first entry in a range that is not the same on all its holders, and who holds what of it."""
    ranges, fork = [where], Fork(index=where[0], term=term, groups=())
    while True:
        sums = _sums(holders, ranges, connection_of)
        differ = [n for n in range(len(ranges)) if len({values[n] for values in sums.values()} - {None}) > 1]
        if not differ:
            return fork  # one of them does not answer any more
        first, last = ranges[differ[0]]
        groups: dict[int, list[str]] = defaultdict(list)
        for name, values in sums.items():
            value = values[differ[0]]
            if value is not None:
                groups[value].append(name)
        fork = Fork(index=first, term=term, groups=tuple(sorted(tuple(sorted(group)) for group in groups.values())))
        if first == last:
            return fork
        step = -(-(last - first + 1) // PARTS)
        ranges = [(low, min(low + step - 1, last)) for low in range(first, last + 1, step)]
