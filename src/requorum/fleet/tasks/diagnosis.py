"""Describe a surveyed cluster for its row in the fleet's table."""

from collections.abc import Sequence

from requorum import errors
from requorum.procedures import gates
from requorum.proof import advice
from requorum.reports.fleet import ClusterState
from requorum.reports.survey import SurveyAndVerdict
from requorum.verdict import model
from requorum.verdict.cluster import shutdown_record
from requorum.verdict.explain.summary import summarize
from requorum.verdict.model import Finding


def is_down(judged: SurveyAndVerdict) -> bool:
    """Return whether no member was found to have a leader."""
    return judged.verdict.kind != model.HEALTHY and not gates.members_with_leader(judged.survey)


def grade(judged: SurveyAndVerdict) -> tuple[ClusterState, int]:
    """Return a cluster's state and exit code."""
    verdict = judged.verdict
    if is_down(judged):
        return "down", errors.RequorumError.exit_code
    if verdict.kind == model.REPLACE_MEMBERS:
        return "warning", errors.DONE_WITH_WARNINGS
    if verdict.kind != model.HEALTHY or verdict.hazards:
        return "critical", errors.RequorumError.exit_code
    return "ok", errors.DONE


def disk_ids(judged: SurveyAndVerdict) -> tuple[str, ...]:
    """Return an ID for each member's db, which is the same through any inventory."""
    return tuple(member.disk[0] for member in judged.survey.members if member.disk)


def headline(judged: SurveyAndVerdict) -> str:
    """Return the verdict in one line. A loss is always given with its confidence."""
    summary = summarize(judged.survey, judged.verdict)
    text = summary.description + (f"; loss: {summary.loss} (confidence: {summary.confidence})" if summary.loss else "")
    if is_down(judged) and (record := shutdown_record.active_record(judged.survey.members)):
        return f"shut down by {record.by} on {shutdown_record.format_time(record)}; {text}"
    return text


def problems(findings: Sequence[Finding]) -> tuple[str, ...]:
    """Return the text of the dangers, followed by that of the warnings."""
    return tuple(
        f"{finding.subject}: {finding.text}"
        for level in ("danger", "warning")
        for finding in findings
        if finding.level == level
    )


def remedy(judged: SurveyAndVerdict, cluster: str) -> tuple[str, ...]:
    """Return the arguments of the command that addresses the verdict, or nothing for a healthy cluster."""
    survey, verdict = judged.survey, judged.verdict
    if verdict.kind == model.HEALTHY:
        return ()
    if verdict.kind == model.START_AS_IS and shutdown_record.active_record(survey.members):
        return ("startup",)
    if verdict.kind in (model.START_AS_IS, model.REBUILD) and not verdict.refusal:
        return ("fleet", "recover", cluster)
    if verdict.kind == model.REPLACE_MEMBERS and (broken := advice.members_to_replace(survey, verdict)):
        return ("member", "replace", broken[0])
    return ("survey", "--verify") if is_down(judged) else ("survey",)
