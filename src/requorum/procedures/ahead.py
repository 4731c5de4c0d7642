"""Detect a member whose disk is ahead of the live cluster and therefore must not be set aside."""

from requorum.evidence.model import MemberEvidence, Survey
from requorum.verdict.checks.stopped_disk import ahead_of_live
from requorum.verdict.cluster.wal_checks import is_running


def reason_to_keep_disk(survey: Survey, member: MemberEvidence) -> str:
    """Return why the member's disk must be kept, or an empty string if it is not ahead of the live cluster.

    A member that was powered off during a rebuild comes back with etcd running, so its db records cannot be compared.
    An estimate alone must not block its replacement, which sets the data aside and deletes nothing.
    """
    ahead = ahead_of_live(survey, member, estimate=not is_running(member))
    return f"keep {member.name}'s disk: {ahead.detail}" if ahead else ""
