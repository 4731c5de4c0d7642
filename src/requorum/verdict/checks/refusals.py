"""Find conditions that block a recovery even if the data is recoverable."""

from collections.abc import Sequence

from requorum.evidence.model import (
    MemberEvidence,
    Survey,
)
from requorum.verdict import model
from requorum.verdict.checks import distributions, leftovers, settings, versions
from requorum.verdict.cluster.view import ClusterView
from requorum.verdict.codes import Refusal


def find_refusals(survey: Survey, cluster: ClusterView, kind: str) -> tuple[Refusal, Refusal]:
    """Return the reason to refuse the recommended recovery, and the reason to refuse a rebuild.

    An empty :class:`Refusal` means that the action is allowed. Both are empty if the cluster needs no recovery,
    unless a distribution runs it.
    """
    if managed := distributions.refusal(survey.members):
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


def _version_refusal(survey: Survey, members: Sequence[MemberEvidence], *, as_is: bool) -> Refusal:
    text, hint = versions.refusal(survey, members, as_is=as_is)
    return Refusal(code="version-mismatch", text=text, hint=hint) if text else Refusal()
