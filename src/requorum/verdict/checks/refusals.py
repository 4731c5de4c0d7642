"""Find conditions that block a recovery even if the data is recoverable.

An etcd that a Kubernetes distribution runs is never changed, because the distribution rewrites and restarts it.
"""

from collections.abc import Sequence

from requorum.base.errors import Refused
from requorum.base.messages.long_lists import abridged
from requorum.base.shell.shellwords import quote
from requorum.deployments.distributions.model import TITLES
from requorum.survey.evidence.model import DbEvidence, MemberEvidence, Survey
from requorum.verdict import model
from requorum.verdict.checks import leftovers, settings, versions
from requorum.verdict.cluster.view import ClusterView
from requorum.verdict.codes import Refusal


def find_refusals(survey: Survey, cluster: ClusterView, kind: str) -> tuple[Refusal, Refusal]:
    """Return the reason to refuse the recommended recovery, and the reason to refuse a rebuild.

    An empty :class:`Refusal` means that the action is allowed. Both are empty if the cluster needs no recovery,
    unless a distribution runs it.
    """
    if managed := distribution_refusal(survey.members):
        return managed, managed
    if kind in (model.HEALTHY, model.REPLACE_MEMBERS):
        return Refusal(), Refusal()
    trusted = [member for member in cluster.counted if member.name not in cluster.db_checks.contradicted]
    rebuild_refusal = _version_refusal(survey, trusted, as_is=False)
    version_refusal = _version_refusal(survey, trusted, as_is=True) if kind == model.START_AS_IS else rebuild_refusal
    if displaced_files := leftovers.refusal(survey):
        refusal = Refusal(code="open-files-displaced", text=displaced_files)
        return refusal, refusal
    return settings.coded_refusal(survey, survey.members) or version_refusal, rebuild_refusal


def for_snapshot(survey: Survey, snapshot: DbEvidence | None, without: Sequence[str]) -> Refusal | None:
    """Return the reason to refuse a rebuild from a snapshot alone, or None.

    The members' data is only set aside, so its version does not matter. Members in ``without`` are not started.
    """
    if displaced_files := leftovers.refusal(survey):
        return Refusal(code="open-files-displaced", text=displaced_files)
    started = [member for member in survey.members if member.name not in without]
    text, hint = versions.snapshot_refusal(survey, started, snapshot) if snapshot else ("", "")
    return Refusal(code="version-mismatch", text=text, hint=hint) if text else settings.coded_refusal(survey, started)


def _version_refusal(survey: Survey, members: Sequence[MemberEvidence], *, as_is: bool) -> Refusal:
    text, hint = versions.refusal(survey, members, as_is=as_is)
    return Refusal(code="version-mismatch", text=text, hint=hint) if text else Refusal()


def distribution_refusal(members: Sequence[MemberEvidence]) -> Refusal | None:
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


def require_no_distribution(survey: Survey) -> None:
    """Raise Refused if a distribution runs any member."""
    if found := distribution_refusal(survey.members):
        raise Refused(found.text, code=found.code, hint=found.hint, changed="nothing was changed")
