"""Turn a span of revisions into a number of writes. A revision bump skips revisions without writing anything. Pure.

Only the record of the run that made a bump tells which revisions it skipped. The mark in the db does not: compaction may have
removed the deletes just before it. So after a cleanup, or a restore by hand, a span is only an upper bound.
"""

from collections.abc import Iterator, Sequence

from requorum.evidence.leftovers import FoundRun
from requorum.evidence.model import DbEvidence, LogEvidence, MemberEvidence

LEAST_BUMP = 1_000_000
"""The smallest bump that requorum makes."""


def of_cluster(members: Sequence[MemberEvidence], cluster_id: int) -> tuple[FoundRun, ...]:
    """Return the members' records of the rebuild that made a cluster."""
    return tuple(
        run for member in members for run in _runs(member) if cluster_id and run.rebuilt_cluster_id == cluster_id
    )


def of_member(member: MemberEvidence) -> tuple[FoundRun, ...]:
    """Return a member's records of the rebuild that made its data.

    A run that stopped before its proof has recorded no cluster id. Its db is recognized by ending with the bump's mark.
    """
    db, log = member.db, member.log
    mark = db.last_revision if isinstance(db, DbEvidence) and db.bumped else 0
    proven = of_cluster([member], log.cluster_id if isinstance(log, LogEvidence) else 0)
    return proven or tuple(run for run in _runs(member) if mark and run.bumped_to == mark)


def writes_between(low: int, high: int, records: Sequence[FoundRun]) -> int:
    """Return an upper bound of the writes after revision ``low`` up to ``high``, given the ``records`` of one rebuild.

    A span across a bump counts as at least one write: the bump compacts the history, so its two sides cannot be compared.
    """
    if high <= low:
        return 0
    skipped = min(
        (run.bumped_to - max(run.bumped_from, low) if low < run.bumped_to <= high else 0 for run in records), default=0
    )
    return max(high - low - max(skipped, 0), 1)


def may_include_bump(count: int) -> bool:
    """Return whether a bound is so large that it may consist of a bump that no record explains."""
    return count >= LEAST_BUMP


def at_most(count: int) -> str:
    """Return an upper bound of writes in words."""
    if may_include_bump(count):
        return f"an unknown number of writes (at most {count} revisions, which may include a revision bump)"
    return f"at most {count} write{'s' * (count != 1)}"


def _runs(member: MemberEvidence) -> Iterator[FoundRun]:
    yield from member.leftovers.runs if member.leftovers else ()
