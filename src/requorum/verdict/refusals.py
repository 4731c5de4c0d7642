"""Reasons that forbid carrying out a verdict, whatever the disks allow."""

from collections.abc import Sequence

from requorum.survey.evidence import (
    MemberEvidence,
    Survey,
)
from requorum.verdict import around, hazards, values, versions
from requorum.verdict.codes import Refusal
from requorum.verdict.membership import Electorate


def refusals(survey: Survey, cluster: Electorate, kind: str) -> tuple[Refusal, Refusal]:
    """Why nothing may be done and what to change, then the same for a rebuild alone; what lives is left alone anyway."""
    if kind in (values.HEALTHY, values.REPLACE_MEMBERS):
        return Refusal(), Refusal()
    told = [member for member in cluster.counted if member.name not in cluster.claims.contradicted]
    rebuild = _wrong_version(survey, told, as_is=False)
    programs = _wrong_version(survey, told, as_is=True) if kind == values.START_AS_IS else rebuild
    if always := around.refusal(survey):
        refusal = Refusal(code="open-files-displaced", text=always)
        return refusal, refusal
    return hazards.coded_refusal(survey, survey.members) or programs, rebuild


def _wrong_version(survey: Survey, members: Sequence[MemberEvidence], *, as_is: bool) -> Refusal:
    text, hint = versions.refusal(survey, members, as_is=as_is)
    return Refusal(code="version-mismatch", text=text, hint=hint) if text else Refusal()
