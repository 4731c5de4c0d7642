"""Plan the recovery of every cluster that is down, and start those that provably lose nothing."""

import contextlib
from collections.abc import Callable, Sequence
from dataclasses import replace

from requorum.base import errors
from requorum.base.errors import RequorumError, UsageError
from requorum.base.messages.long_lists import abridged
from requorum.base.messages.phrases import format_count
from requorum.base.shell import shellwords
from requorum.features.fleet import plans, results
from requorum.features.fleet.engine import Scope, Task
from requorum.features.fleet.model import DAY_SECONDS
from requorum.features.fleet.reports import ClusterResult, FleetReport
from requorum.features.fleet.workflows import batches, sweep, table
from requorum.features.fleet.workflows.confirmation import confirm, require_named
from requorum.features.fleet.workflows.rollout import Candidate, Rollout, in_progress
from requorum.operations.operator import Operator
from requorum.plans.choices import NO_CHOICES, Choices


def recover(
    scope: Scope,
    operator: Operator,
    *,
    show: Callable[[FleetReport], object],
    timeout: float,
    wait: float,
    restart: bool,
    dry_run: bool,
    choices: Choices = NO_CHOICES,
) -> FleetReport:
    """Save a plan for each cluster that is down and, after one confirmation, run the plans that need no approval.

    Every call surveys the clusters again, because the power may have failed again since an interrupted call.

    - ``show``: receives the plans before the confirmation
    - ``timeout``: the limit for planning one cluster; a recovery has none
    - ``restart``: forget an interrupted command, earlier choices and unreadable plans. Unfinished runs still resume.
    - ``choices``: decisions for the scope's only cluster. With any of them, the plan is only saved.
    """
    if choices.args:
        scope.require_one(choices.args[0])
    dry_run = dry_run or bool(choices.args)
    if not dry_run:
        require_named(operator, scope.fleet.name, "fleet")
    if restart:
        _delete_unreadable_plans(scope)
    earlier = None if restart else batches.unfinished(scope, "recover", DAY_SECONDS)
    running = in_progress(scope)
    planned = _plan(scope, running, choices if choices.args or restart else None, timeout=timeout, wait=wait)
    shown = [*planned.values(), *(_recovered_since(scope, earlier.started, planned) if earlier else ())]
    report = table.report(scope, "recover", shown, _unused(choices, shown))
    if dry_run:
        return report
    rollout = Rollout(scope=scope, pending=_automatic(scope, planned), wait=wait)
    if rollout.pending:
        rollout.pending.sort(key=lambda item: (item.cluster.name not in running, -item.cluster.priority))
        show(report)
        confirm(operator, _question([item.cluster.name for item in rollout.pending]), scope.fleet.name)
        batches.save(scope, "recover", earlier or batches.new())
        rollout.run()
    if not rollout.interrupted:
        with contextlib.suppress(RequorumError):  # the report matters more, and the record expires
            batches.finish(scope, "recover")
    return table.report(scope, "recover", [*shown, *rollout.outcomes], _notes(rollout))


def _delete_unreadable_plans(scope: Scope) -> None:
    for cluster in scope.clusters:
        try:
            plans.load(scope.engine.records, cluster.name)
        except UsageError:
            scope.engine.records.delete("saved-plan", cluster.name)


def _plan(
    scope: Scope, running: dict[str, Candidate], choices: Choices | None, *, timeout: float, wait: float
) -> dict[str, ClusterResult]:
    """Return a "plan" result for each cluster. A cluster that is being recovered keeps its plan."""
    batch, planned, tasks = batches.new().id, {}, []
    for cluster in scope.clusters:
        task = Task(operation="plan", cluster=cluster, batch=batch, timeout=timeout, wait=wait, choices=choices)
        if candidate := running.get(cluster.name):
            result = results.from_error(task, errors.Locked(f"run {candidate.saved.plan.run} is in progress"))
            next_args = ("fleet", "status", cluster.name)
            planned[cluster.name] = replace(result, plan=candidate.saved.summary, next_args=next_args)
        else:
            tasks.append(task)
    return planned | sweep.run_all(scope, "plan", tasks)


def _unused(choices: Choices, planned: Sequence[ClusterResult]) -> list[str]:
    """Return a note if the operator's choices led to no plan, so that an earlier plan is not mistaken for theirs."""
    if not choices.args or any(result.state == "needs-approval" for result in planned):
        return []
    return [f"no plan was saved with {shellwords.join(choices.args)}"]


def _recovered_since(scope: Scope, started: float, planned: dict[str, ClusterResult]) -> list[ClusterResult]:
    """Return the recoveries that an interrupted command completed, for the clusters that are still healthy."""
    healthy = [name for name, result in planned.items() if result.state == "ok"]
    return [
        table.with_age(result)
        for result in results.load_many(scope.engine.records, "recover", healthy).values()
        if result.state == "recovered" and results.seconds(result.finished) >= started
    ]


def _automatic(scope: Scope, planned: dict[str, ClusterResult]) -> list[Candidate]:
    """Return the plans that need no approval. A plan that another command has just replaced is left out."""
    return [
        Candidate(cluster, saved)
        for cluster in scope.clusters
        if (summary := planned[cluster.name].plan)
        and summary.automatic
        and (saved := plans.load(scope.engine.records, cluster.name))
        and saved.digest == summary.digest
        and saved.summary.automatic
    ]


def _question(names: Sequence[str]) -> str:
    return (
        f"{format_count(len(names), 'cluster')} can be started as is, with no write lost: {abridged(names)}. "
        "On their hosts, etcd, kubelet and the control plane will be stopped and started again. Damaged members "
        "will be resynced or left fenced, and their data is kept. No other plan will run."
    )


def _notes(rollout: Rollout) -> list[str]:
    if rollout.interrupted:
        return ["the command was interrupted; run it again to continue"]
    if not rollout.pending:
        return []
    return [
        (
            f"two recoveries failed in a row, so the command did not start {format_count(len(rollout.pending), 'cluster')}; "
            "fix the cause, or select other clusters, and run it again"
        )
    ]
