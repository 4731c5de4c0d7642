"""Run one cluster's approved plan, and report the outcome."""

from collections.abc import Callable
from contextlib import nullcontext
from dataclasses import dataclass, replace

from requorum.base import errors
from requorum.base.errors import RequorumError
from requorum.base.messages.hint import Hint, join_hints
from requorum.base.messages.reasons import reasons_of
from requorum.base.messages.suggestion import Need, suggest
from requorum.features.fleet import plans, results
from requorum.features.fleet.engine import MISSING_INPUT_CODES, Records, Task
from requorum.features.fleet.plans import SavedPlan
from requorum.features.fleet.reports import ClusterResult
from requorum.features.fleet.tasks import approved_run, proposals
from requorum.operations import after_recovery, recover
from requorum.operations.hosts import HostSelection, open_cluster
from requorum.operations.operator import NullObserver, Operator
from requorum.plans.gates import NothingToRecover
from requorum.reports.runs import Recovery
from requorum.runs.engine import hints
from requorum.runs.state import journal as journals
from requorum.runs.state.journal import Journal
from requorum.survey.datafiles.files import files_of


@dataclass
class _Observer(NullObserver):
    working: Callable[[str], None]
    should_stop: Callable[[], bool]
    last_title: str = ""

    def phase(self, number: int, of: int, title: str) -> None:
        if title != self.last_title:  # the run pauses after locking, and then repeats that phase
            self.last_title = title
            self.working(f"{number}/{of} {title}" if of else title)

    def interrupted(self) -> bool:
        return self.should_stop()


def run(
    task: Task, records: Records, where: HostSelection, working: Callable[[str], None], interrupted: Callable[[], bool]
) -> ClusterResult:
    """Start or resume the plan with the approved digest, and then run the after-recovery hooks."""
    saved = plans.load(records, task.cluster.name)
    if not (saved and task.approval and saved.digest == task.approval.digest):
        return _plan_again(task, approved_run.outdated("the approved plan has been replaced, edited or deleted"))
    observer = _Observer(working, interrupted)
    operator = Operator(yes=True, confirm=saved.plan.cluster, watch=lambda: nullcontext(observer))
    working("comparing the cluster with the plan")
    with open_cluster(where, saved.plan.powered_off) as cluster:
        if proposals.host_names(cluster.inventory) != saved.proposal.hosts:
            error = approved_run.outdated("the inventory's hosts have changed since the plan was made")
            error.advice += Hint("; if the run has started, use ", suggest("resume", saved.plan.run), " instead")
            return _plan_again(task, error)
        journal = approved_run.claim(saved.plan, cluster)
        try:
            with recover.translate_errors(journal):
                report = approved_run.finish(saved.proposal, task.approval, journal, cluster, operator)
        except RequorumError as err:
            return replace(_failure(task, saved, journal, err), plan=saved.summary)
        unread = sorted(files_of(cluster.connections).stores(cluster.inventory.backups.stores).unavailable)
    # An operator may have accepted a different loss with `requorum resume`, so report the plan that actually ran.
    executed = replace(saved, proposal=replace(saved.proposal, plan=journal.plan))
    report = after_recovery.run_and_report(report, where, operator)
    return _with_backup_problems(_success(task, executed, report), report, unread)


def _plan_again(task: Task, err: RequorumError) -> ClusterResult:
    return replace(results.from_error(task, err), next_args=("fleet", "recover", task.cluster.name))


def _failure(task: Task, saved: SavedPlan, journal: Journal, err: RequorumError) -> ClusterResult:
    """Report an error, with the command that works in the run's present state."""
    result = results.from_error(task, err)
    if isinstance(err, NothingToRecover) and saved.summary.automatic:
        text = "the cluster regained quorum before its plan started; nothing was changed"
        next_args: tuple[str, ...] = ("fleet", "check", task.cluster.name)
        return results.of_task(task, "warning", errors.DONE_WITH_WARNINGS, text, next_args=next_args)
    if isinstance(err, errors.Locked):
        return result
    if not isinstance(err, errors.Refused):
        advice = "the next command also resumes the run" if isinstance(err, errors.StoppedMidway) else ""
        return replace(result, hint=join_hints((err.advice, advice)).text, next_args=saved.command(task.cluster.name))
    if err.code in MISSING_INPUT_CODES:
        if saved.proposal.needs_key and err.code == "backup-not-unpacked":
            return replace(result, down=True, next_args=saved.command(task.cluster.name), next_needs="key")
        needs: Need = "store" if err.code == "store-not-read" else "repair"
        again = (
            "fleet",
            "recover",
            task.cluster.name,
            "--dry-run",
        )  # it keeps the plan, and then suggests approving it
        return replace(result, down=True, next_args=again, next_needs=needs)
    if journal.state == journals.FINISHED or not hints.has_changed(journal):
        return _plan_again(task, err)
    # The state stays "refused", because engines retry an "unfinished" task.
    summary = f"run {saved.plan.run} is unfinished: {err.message}"
    if err.code in ("auth-enabled", "auth-failed", "no-space"):
        next_args = saved.command(task.cluster.name)
    else:
        next_args = ("status",) if err.code == "run-unfinished" else ("rollback", saved.plan.run)
    return replace(result, summary=summary, next_args=next_args)


def _success(task: Task, saved: SavedPlan, report: Recovery) -> ClusterResult:
    next_args = report.remaining[0].args if report.remaining else ()
    outcome = f"{'rebuilt' if report.source else 'started as is'}: {saved.summary.loss}"
    news = [text for text in report.warnings if text.rpartition(": ")[2] not in outcome]
    return results.of_task(
        task,
        "recovered",
        errors.DONE_WITH_WARNINGS if report.warnings else errors.DONE,
        "; ".join([outcome, *news[:1]]),
        details=report.warnings,
        hint=f"run `requorum cleanup {report.run}` once the old data is no longer needed",
        next_args=("fleet", "check", task.cluster.name) if next_args == ("check",) else next_args,
        verdict=report.verdict,
        revision=report.proof.revision,
        backup_seen=results.now() if report.backup and report.backup.manifest and not report.backup.error else "",
        plan=saved.summary,
    )


def _with_backup_problems(result: ClusterResult, report: Recovery, unread: list[str]) -> ClusterResult:
    """Add the problems of the backup that followed a run or, if none did, the URLs of the ``unread`` stores.

    As in ``requorum recover``, they do not change the exit code.
    """
    if backup := report.backup:
        problems = [f"the backup after the run failed: {backup.error.message}"] if backup.error else []
        problems += [reason.text for reason in reasons_of(backup) if reason.code == "backup-not-stored"]
        result = replace(result, details=(*result.details, *backup.warnings))
    else:
        problems = [f"cannot read the backup store {url}" for url in unread]
    if problems and all(step.args == ("check",) for step in report.remaining):
        needs: Need = "repair" if backup and backup.error and backup.error.code != "store-failed" else "store"
        result = replace(result, next_args=("fleet", "backup" if backup else "check", result.cluster), next_needs=needs)
    return replace(result, summary="; ".join([result.summary, *problems]))
