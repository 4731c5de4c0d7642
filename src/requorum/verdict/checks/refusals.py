"""Reasons that forbid carrying out a verdict, whatever the disks allow."""

from collections.abc import Sequence

from requorum.evidence.model import (
    MemberEvidence,
    Survey,
)
from requorum.verdict import model
from requorum.verdict.checks import leftovers, settings, versions
from requorum.verdict.cluster.view import ClusterView
from requorum.verdict.codes import Refusal


def refusals(survey: Survey, cluster: ClusterView, kind: str) -> tuple[Refusal, Refusal]:
    """Why nothing may be done and what to change, then the same for a rebuild alone; what lives is left alone anyway."""
    if kind in (model.HEALTHY, model.REPLACE_MEMBERS):
        return Refusal(), Refusal()
    told = [member for member in cluster.counted if member.name not in cluster.db_checks.contradicted]
    rebuild = _wrong_version(survey, told, as_is=False)
    programs = _wrong_version(survey, told, as_is=True) if kind == model.START_AS_IS else rebuild
    if always := leftovers.refusal(survey):
        refusal = Refusal(code="open-files-displaced", text=always)
        return refusal, refusal
    return settings.coded_refusal(survey, survey.members) or programs, rebuild


def _wrong_version(survey: Survey, members: Sequence[MemberEvidence], *, as_is: bool) -> Refusal:
    text, hint = versions.refusal(survey, members, as_is=as_is)
    return Refusal(code="version-mismatch", text=text, hint=hint) if text else Refusal()
