"""Members that went through the same log must hold the same: where they do not, the majority outvotes the one that differs.

Pure; the comparing itself is in :mod:`requorum.survey.compare.dbs`.
"""

from collections import Counter
from collections.abc import Sequence

from requorum.evidence import revision_bumps
from requorum.evidence.model import Comparison, MemberEvidence
from requorum.evidence.timelines import highest_revision


def outvoted(compared: Sequence[Comparison]) -> tuple[dict[str, str], str]:
    """The members that differ from a majority of those compared, each with what differs; and what nobody can settle."""
    out: dict[str, str] = {}
    tie = ""
    for comparison in compared:
        stands = [stand for stand in comparison.stands if stand.member not in out]
        votes = Counter(stand.value for stand in stands)
        if len(votes) < 2:
            continue
        value, most = votes.most_common(1)[0]
        if 2 * most > len(stands):
            for stand in stands:
                if stand.value != value:
                    with_them = ", ".join(other.member for other in stands if other.value == value)
                    out[stand.member] = f"{comparison.what}: {stand.value} here, {value} on {with_them}"
        else:
            tie = tie or f"{comparison.what}: " + ", ".join(f"{stand.member} {stand.value}" for stand in stands)
    return out, tie


def not_compared(member: MemberEvidence, untied: Sequence[Comparison]) -> bool:
    """Whether nobody knows if a disk that no log ties to the others holds what they do."""
    return any(one.kind == "not-compared" for one in _of(member, untied))


def not_found_again(member: MemberEvidence, untied: Sequence[Comparison]) -> int:
    """At most so many of the last writes on a disk that no log ties to the others have left no trace there, although all before
    them have: they were changed or deleted since, as far as anybody can tell. 0 where nothing was compared, or it differs."""
    told = [one for one in _of(member, untied) if one.of_records]
    if not told or not all(one.agreed for one in told):
        return 0
    return writes_after(member, max(one.records_up_to for one in told))


def held_alone(member: MemberEvidence, untied: Sequence[Comparison]) -> int:
    """At most so many writes are on a disk that no log ties to the others, and not in what those hold; 0 where nothing shows
    any."""
    told = _of(member, untied)
    shared = max((one.records_up_to for one in told if one.agreed), default=1)
    return 0 if all(one.agreed for one in told) else max(writes_after(member, shared), 1)


def writes_after(member: MemberEvidence, revision: int) -> int:
    """Return an upper bound of the writes on a member's disk after a revision."""
    return revision_bumps.writes_between(revision, highest_revision(member), revision_bumps.of_member(member))


def _of(member: MemberEvidence, untied: Sequence[Comparison]) -> list[Comparison]:
    return [one for one in untied if one.stands and one.stands[0].member == member.name]
