"""Tell a procedure why a member's disk must not be set aside while the cluster is running."""

from requorum.survey.evidence import MemberEvidence, Survey
from requorum.verdict.stopped_disk import ahead_of_live


def why(survey: Survey, member: MemberEvidence) -> str:
    """Return why the member's disk must be kept, or an empty string if it is not ahead of the running cluster."""
    found = ahead_of_live(survey, member)
    return f"keep {member.name}'s disk: {found.detail}" if found else ""
