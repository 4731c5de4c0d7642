"""Find conditions that block a recovery even if the data is recoverable."""

from collections.abc import Sequence

from requorum.evidence.model import (
    DbEvidence,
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
