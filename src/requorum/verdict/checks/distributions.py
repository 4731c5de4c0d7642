"""Refuse to change an etcd that a Kubernetes distribution runs, because it rewrites and restarts etcd by itself."""

from collections.abc import Sequence

from requorum.abridge import abridged
from requorum.distributions.values import TITLES
from requorum.errors import Refused
from requorum.evidence.model import MemberEvidence, Survey
from requorum.shellwords import quote
from requorum.verdict.codes import Refusal


def refusal(members: Sequence[MemberEvidence]) -> Refusal | None:
    """Return the refusal if a distribution runs any of the members."""
    first = next((member for member in members if member.distribution), None)
    if first is None:
        return None
    title = TITLES.get(first.distribution, first.distribution)
    hosts = abridged([member.host for member in members if member.distribution == first.distribution])
    return Refusal(
        code="distribution-managed",
        text=f"etcd on {hosts} belongs to {title}, so requorum cannot safely stop, start or change it",
        hint=f"if the cluster needs a recovery, stop {title}, copy {quote(first.distribution_data)} from every server, "
        f"and pass the copies to `requorum rebuild DIR... --for {quote(first.distribution)} -o FILE`",
    )


def require_none(survey: Survey) -> None:
    """Raise Refused if a distribution runs any member."""
    if found := refusal(survey.members):
        raise Refused(found.text, code=found.code, hint=found.hint, changed="nothing was changed")
