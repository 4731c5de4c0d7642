"""Convert a range of revisions to a number of writes, allowing for revision bumps, which skip revisions.

Only the record of the run that made a bump shows which revisions it skipped. The marker in the db is not enough,
because compaction may have removed the deletes just before it. After a cleanup or a manual restore, the size of a range
is therefore only an upper bound.
"""

from collections.abc import Iterator, Sequence

from requorum.evidence.leftovers import LeftoverRun
from requorum.evidence.model import MemberEvidence

MIN_BUMP = 1_000_000
"""The smallest revision bump that requorum applies."""


def cluster_rebuild_records(members: Sequence[MemberEvidence], cluster_id: int) -> tuple[LeftoverRun, ...]:
    """Return the members' records of the rebuild that created cluster ``cluster_id``."""
    return tuple(
        run for member in members for run in _runs(member) if cluster_id and run.rebuilt_cluster_id == cluster_id
    )


def member_rebuild_records(member: MemberEvidence) -> tuple[LeftoverRun, ...]:
    """Return the member's records of the rebuild that produced its data.

    A run that stopped before verification has not recorded a cluster ID. It matches if the db ends with that run's bump
    marker.
    """
    db, wal = member.readable_db, member.wal
    marker = db.last_revision if db and db.bumped else 0
    verified = cluster_rebuild_records([member], wal.cluster_id if wal else 0)
    return verified or tuple(run for run in _runs(member) if marker and run.bumped_to == marker)


def writes_between(low: int, high: int, records: Sequence[LeftoverRun]) -> int:
    """Return an upper bound on the writes after revision ``low`` up to ``high``, given the ``records`` of one rebuild.

    A range that crosses a bump counts as at least one write. The bump compacts the history, so the data before and
    after it cannot be compared.
    """
    if high <= low:
        return 0
    skipped = min(
        (run.bumped_to - max(run.bumped_from, low) if low < run.bumped_to <= high else 0 for run in records), default=0
    )
    return max(high - low - max(skipped, 0), 1)


def may_include_bump(count: int) -> bool:
    """Return whether a write count is large enough to include an unrecorded revision bump."""
    return count >= MIN_BUMP


def format_max_writes(count: int) -> str:
    """Format an upper bound on a number of writes, such as "at most 3 writes"."""
    if may_include_bump(count):
        return f"an unknown number of writes (at most {count} revisions, which may include a revision bump)"
    return f"at most {count} write{'s' * (count != 1)}"


def _runs(member: MemberEvidence) -> Iterator[LeftoverRun]:
    yield from member.leftovers.runs if member.leftovers else ()
