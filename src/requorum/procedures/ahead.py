"""Tell a procedure why a member's disk must not be set aside while the cluster is running."""

from requorum.evidence.model import MemberEvidence, Survey
from requorum.verdict.checks.stopped_disk import ahead_of_live
from requorum.verdict.cluster.wal_checks import runs_now


def why(survey: Survey, member: MemberEvidence) -> str:
    """Return why the member's disk must be kept, or an empty string if it is not ahead of the running cluster.

    A member that was off during a rebuild comes back running, so its records cannot be compared. An estimate alone must not
    block its replacement, which sets its data aside and deletes nothing.
    """
    found = ahead_of_live(survey, member, estimate=not runs_now(member))
    return f"keep {member.name}'s disk: {found.detail}" if found else ""
