"""Convert a range of revisions to a number of writes, excluding revisions that ``--bump-revision`` skipped.

The skipped revisions are known only from the journal of the run that did the restore. The gap in the db's history is
unreliable, because compaction may have removed deletes just before it. Without that journal (after a cleanup or a
manual restore), the size of the range is only an upper bound on the writes.
"""

from collections.abc import Iterator, Sequence

from requorum.base.messages.phrases import format_count
from requorum.survey.evidence.leftovers import LeftoverRun
from requorum.survey.evidence.model import MemberEvidence

MIN_BUMP = 1_000_000
"""The smallest revision bump that requorum applies."""


def cluster_rebuild_records(members: Sequence[MemberEvidence], cluster_id: int) -> tuple[LeftoverRun, ...]:
    """Return each member's work directory for the run that rebuilt the cluster with ID ``cluster_id``."""
    return tuple(
        run for member in members for run in _runs(member) if cluster_id and run.rebuilt_cluster_id == cluster_id
    )


def member_rebuild_records(member: MemberEvidence) -> tuple[LeftoverRun, ...]:
    """Find the run that rebuilt a member's current data, and return that run's work directories on the member.

    Look first for a run that recorded the member's current cluster ID. If there is none, look for a run whose revision
    bump ended at the db's last revision.
    """
    db, wal = member.readable_db, member.known_log
    marker = db.last_revision if db and db.bumped else 0
    verified = cluster_rebuild_records([member], wal.cluster_id if wal else 0)
    return verified or tuple(run for run in _runs(member) if marker and run.bumped_to == marker)


def writes_between(low: int, high: int, records: Sequence[LeftoverRun]) -> int:
    """Return an upper bound on the number of writes after revision ``low``, up to and including ``high``.

    If ``records`` (the work directories of one rebuild) show a revision bump, the skipped revisions are excluded.
    """
    if high <= low:
        return 0
    skipped = min(
        (run.bumped_to - max(run.bumped_from, low) if low < run.bumped_to <= high else 0 for run in records), default=0
    )
    # A bump compacts the history, so nothing can show that the data is the same on both sides: assume one write.
    return max(high - low - max(skipped, 0), 1)


def may_include_bump(count: int) -> bool:
    """Return whether a difference of ``count`` revisions is large enough to include a revision bump."""
    return count >= MIN_BUMP


def format_max_writes(count: int) -> str:
    """Format an upper bound on a number of writes, such as "at most 3 writes"."""
    if may_include_bump(count):
        return f"an unknown number of writes (at most {format_count(count, 'revision')}, which may include a revision bump)"
    return f"at most {format_count(count, 'write')}"


def _runs(member: MemberEvidence) -> Iterator[LeftoverRun]:
    yield from member.known_around.runs if member.known_around else ()
