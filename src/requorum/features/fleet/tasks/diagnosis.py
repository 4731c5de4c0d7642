"""Describe a surveyed cluster for its row in the fleet's table."""

from collections.abc import Sequence
from dataclasses import replace

from requorum.base import errors
from requorum.base.messages.suggestion import Suggestion
from requorum.features.backups.commands.schedule import archive_health
from requorum.features.fleet.reports import ArchiveState, ClusterResult, ClusterState
from requorum.inventory.inventory import Inventory
from requorum.plans import gates
from requorum.plans.guidance import next_step
from requorum.plans.guidance.actions import Done, Situation
from requorum.reports.backup_freshness import BackupFreshness
from requorum.reports.survey import SurveyAndVerdict
from requorum.verdict import model
from requorum.verdict.cluster import shutdown_record
from requorum.verdict.explain.summary import summarize
from requorum.verdict.model import Cause, Finding
from requorum.verdict.recovery import stores


def is_down(judged: SurveyAndVerdict) -> bool:
    """Return whether the members were shown to have no leader."""
    return not judged.verdict.all_serving and gates.is_down(judged.survey)


def grade(judged: SurveyAndVerdict) -> tuple[ClusterState, int]:
    """Return a cluster's state and exit code."""
    verdict = judged.verdict
    if is_down(judged):
        return "down", errors.RequorumError.exit_code
    if verdict.kind == model.REPLACE_MEMBERS:
        return "warning", errors.DONE_WITH_WARNINGS
    if verdict.kind != model.HEALTHY:
        return "critical", errors.RequorumError.exit_code
    if stores.unread(judged.survey):
        return "warning", errors.DONE_WITH_WARNINGS
    return "ok", errors.DONE


def disk_ids(judged: SurveyAndVerdict) -> tuple[str, ...]:
    """Return an ID for each member's db, which is the same through any inventory."""
    return tuple(member.disk[0] for member in judged.survey.members if member.disk)


def headline(judged: SurveyAndVerdict) -> str:
    """Return the verdict in one line. A loss is always given with its confidence."""
    summary = summarize(judged.survey, judged.verdict)
    text = summary.description + (f"; loss: {summary.loss} (confidence: {summary.confidence})" if summary.loss else "")
    if judged.verdict.refusal and is_down(judged):
        text += f"; refused: {judged.verdict.refusal}"
    if unread := stores.unread(judged.survey):
        text += f"; it was not compared with the backups in {unread[0]}"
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


def with_cause(result: ClusterResult, cause: Cause | None) -> ClusterResult:
    """Add the cause's code. A cause that the operator must fix also begins the summary, and its fix is the hint."""
    if cause is None or not cause.advice:
        return replace(result, cause=cause.code if cause else "")
    hint = "; ".join(filter(None, [cause.advice.text, result.hint]))
    return replace(result, cause=cause.code, summary=f"{cause.subject}: {cause.text}; {result.summary}", hint=hint)


def with_archive(result: ClusterResult, backups: BackupFreshness | None, inventory: Inventory) -> ClusterResult:
    """Add what the stores show about the WAL archive. ``backups`` is None if they were not read."""
    stores = backups.stores if backups else ()
    lag = min((it.archive_lag_seconds for it in stores if it.archive_lag_seconds is not None), default=None)
    if not inventory.backups.archive:
        return replace(result, archive_lag=lag)
    unread = result.stores_unread or not stores or any(store.error or store.gone for store in stores)
    state: ArchiveState = "shipped" if lag is not None else "unknown" if unread else "never"
    problem = next((finding.text for finding in archive_health.problems(backups, inventory)), "")
    if state == "unknown" and (problem or not any(item.name == "backup-store" for item in inventory.accepted)):
        problem = "the state of the WAL archive is unknown, because a store was not read"
    return replace(result, archive=state, archive_lag=lag, archive_problem=problem)


def with_next(result: ClusterResult, step: Suggestion | None) -> ClusterResult:
    """Give a result the fleet's form of a command for one cluster."""
    if step is None:
        return result
    args = step.args or ("survey",)  # it shows the command to run on a host
    if step.needs == "choice":
        args = ("survey", "--verify")  # it lists the sources
    elif args == ("backup", "create"):
        args = ("fleet", "backup", result.cluster)
    elif args == ("backup", "archive"):
        args = ("fleet", "archive", result.cluster)
    elif args[0] == "recover" or step.needs == "store":
        args = ("fleet", args[0], result.cluster, *args[1:])
    return replace(result, next_args=args, next_needs="" if step.needs == "choice" else step.needs)


def remedy(now: Situation) -> Suggestion | None:
    """Return the next action's command, or None for a healthy cluster."""
    action = next_step.next_action(now)
    state, _ = grade(SurveyAndVerdict(survey=now.survey, verdict=now.verdict))
    return None if isinstance(action, Done) and state == "ok" and not now.leftovers else action.command
