"""Interpret the db comparisons made by :mod:`requorum.survey.compare.dbs`.

Members that applied the same entries must have the same data, so a db that differs from the majority is not trusted.

If a member's WAL has no entry in common with the other WALs, its db is compared instead. The results of those
comparisons are passed to this module's functions in the ``disjoint`` argument.
"""

from collections import Counter
from collections.abc import Sequence

from requorum.survey.evidence import revision_bumps
from requorum.survey.evidence.model import Comparison, MemberEvidence
from requorum.survey.evidence.timelines import highest_revision


def find_outvoted(compared: Sequence[Comparison]) -> tuple[dict[str, str], str]:
    """Return ``(minority, tie)`` for a list of db comparisons.

    ``minority`` maps each member that disagrees with the majority to a description of the difference. ``tie`` describes
    the first disagreement that has no majority, or is empty.
    """
    minority: dict[str, str] = {}
    tie = ""
    for comparison in compared:
        results = [result for result in comparison.stands if result.member not in minority]
        votes = Counter(result.value for result in results)
        if len(votes) < 2:
            continue
        value, vote_count = votes.most_common(1)[0]
        if 2 * vote_count > len(results):
            for result in results:
                if result.value != value:
                    majority_names = ", ".join(other.member for other in results if other.value == value)
                    minority[result.member] = (
                        f"{comparison.what}: {result.value} on {result.member}, but {value} on {majority_names}"
                    )
        else:
            tie = tie or f"{comparison.what}: " + ", ".join(f"{result.value} on {result.member}" for result in results)
    return minority, tie


def could_not_compare(member: MemberEvidence, disjoint: Sequence[Comparison]) -> bool:
    """Return whether a member's data could not be compared with that of the other members.

    This happens if its WAL has no entry in common with their WALs, and the dbs could not be compared either.
    """
    return any(comparison.kind == "not-compared" for comparison in _comparisons_for(member, disjoint))


def matches_others(member: MemberEvidence, revision: int, disjoint: Sequence[Comparison]) -> bool:
    """Return whether a comparison found the member's records up to ``revision`` in the other members' data."""
    return any(
        comparison.agreed and comparison.records_up_to >= revision for comparison in _comparisons_for(member, disjoint)
    )


def max_unconfirmed_writes(member: MemberEvidence, disjoint: Sequence[Comparison]) -> int:
    """Return an upper bound on the writes that the member received after its db last matched the other dbs.

    These writes are not necessarily lost: the other members may have since overwritten or deleted the same keys.

    Return 0 if no db comparison in ``disjoint`` includes the member, or if one that includes it found a difference.
    """
    comparisons = [comparison for comparison in _comparisons_for(member, disjoint) if comparison.of_records]
    if not comparisons or not all(comparison.agreed for comparison in comparisons):
        return 0
    return writes_after(member, max(comparison.records_up_to for comparison in comparisons))


def max_unique_writes(member: MemberEvidence, disjoint: Sequence[Comparison]) -> int:
    """Return an upper bound on the number of writes that only this member has.

    Use this for a member whose WAL has no entry in common with the other WALs. Return 0 if no comparison shows a
    difference.
    """
    comparisons = _comparisons_for(member, disjoint)
    shared = max((comparison.records_up_to for comparison in comparisons if comparison.agreed), default=1)
    return 0 if all(comparison.agreed for comparison in comparisons) else max(writes_after(member, shared), 1)


def writes_after(member: MemberEvidence, revision: int) -> int:
    """Return an upper bound on the writes on the member's disk after ``revision``."""
    return revision_bumps.writes_between(
        revision, highest_revision(member), revision_bumps.member_rebuild_records(member)
    )


def _comparisons_for(member: MemberEvidence, disjoint: Sequence[Comparison]) -> list[Comparison]:
    return [comparison for comparison in disjoint if comparison.stands and comparison.stands[0].member == member.name]
