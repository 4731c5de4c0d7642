"""Compare the revisions at which restored members began."""

from collections.abc import Sequence

from requorum.survey.evidence.model import DbEvidence, IndexRange, LogEvidence, MemberEvidence
from requorum.survey.evidence.ranges import count, minus, within


def restore_revision(wal: LogEvidence, db: DbEvidence) -> tuple[int, bool]:
    """Return a lower bound on a member's revision right after its restore, and whether the bound is exact."""
    if db.initial_revision:
        return db.initial_revision, db.initial_revision_exact
    restored_at = wal.restored_at or 0
    readable = [IndexRange(first=entries.first, last=entries.last) for entries in wal.runs]
    decoded = within(readable, max(restored_at, wal.classified_above) + 1, db.applied_index)
    max_writes = max(db.applied_index - restored_at, 0) - count(minus(decoded, wal.possible_writes))
    return max(db.revision - max_writes, 1), not max_writes


def describe_later_restore(member: MemberEvidence, members: Sequence[MemberEvidence]) -> str:
    """Return a message if a member has not run since its restore, and may not have the db that its peers began with.

    A second restore with the same token reproduces the cluster's first entries. The leader would send it every later
    entry, including those that its snapshot already contains.
    """
    wal, db = member.known_log, member.sound_db
    if wal is None or db is None or not wal.restored_at or max(wal.last_index, db.applied_index) > wal.restored_at:
        return ""
    began = {
        restore_revision(other.known_log, other.sound_db)[0]
        for other in members
        if other.known_log and other.known_log.restored_at and other.known_log.cluster_id == wal.cluster_id
        if other.sound_db and other.sound_db.applied_index > other.known_log.restored_at
    }
    if not began or db.revision in began:
        return ""
    return (
        f"the member was restored at revision {db.revision} and has not run since; the other members may have begun "
        "with a different snapshot"
    )
