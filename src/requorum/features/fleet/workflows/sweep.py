"""Check, survey, back up or archive the selected clusters."""

import time
from dataclasses import replace
from typing import get_args

from requorum.base.errors import RequorumError
from requorum.base.messages.phrases import format_count, format_duration
from requorum.features.backups.create_options import CreateOptions
from requorum.features.fleet import results
from requorum.features.fleet.engine import Scope, Task
from requorum.features.fleet.model import key_of
from requorum.features.fleet.reports import ClusterResult, FleetReport, Operation
from requorum.features.fleet.workflows import batches, table
from requorum.features.fleet.workflows.batches import Batch
from requorum.plans.choices import NO_CHOICES, Choices

CONTINUE_SECONDS = {"check": 3600, "survey": 3600, "backup": 6 * 3600, "archive": 0}
"""How long after its start an interrupted command can be continued."""
COMPLETE_BACKUP_SECONDS = 600
"""How long a repeated command only reports the backups that a killed one completed."""


def sweep(
    scope: Scope,
    operation: Operation,
    *,
    timeout: float,
    wait: float,
    restart: bool,
    choices: Choices = NO_CHOICES,
    verify: bool = False,
    backup: CreateOptions | None = None,
) -> FleetReport:
    """Run an operation on each cluster. A recently interrupted command is continued, unless ``restart`` is set.

    With any of the other options, no earlier result is kept, because it was produced without them.
    """
    backup = backup or CreateOptions()
    for_one = [
        *choices.args,
        *(word for word in backup.args if word.startswith(("--member", "--new-cluster", "--make-current"))),
    ]
    if for_one:
        scope.require_one(for_one[0].partition("=")[0])
    restart = restart or verify or bool(choices.args or backup.args)
    batch, kept = (None if restart else _interrupted(scope, operation)) or (batches.new(), {})
    notes = _record(scope, operation, batch)
    if kept:
        notes.append(
            f"kept {format_count(len(kept), 'result')} of the unfinished {operation} that started "
            f"{format_duration(time.time() - batch.started)} ago; use --restart to repeat finished work"
        )
    tasks = [
        Task(
            operation=operation,
            cluster=cluster,
            batch=batch.id,
            timeout=timeout,
            wait=wait,
            choices=choices if choices.args else None,
            verify=verify,
            backup=backup,
        )
        for cluster in scope.clusters
        if cluster.name not in kept
    ]
    fresh = run_all(scope, operation, tasks)
    if len(fresh) == len(tasks) and not any(result.code == "interrupted" for result in fresh.values()):
        detached = any(result.state == "running" for result in fresh.values())
        notes += _record(scope, operation, replace(batch, detached=True) if detached else None)
    outcomes = [fresh.get(task.cluster.name) or results.crashed(task, "it was not started") for task in tasks]
    return table.report(scope, operation, [*map(table.with_age, kept.values()), *outcomes], notes)


def run_all(scope: Scope, operation: Operation, tasks: list[Task]) -> dict[str, ClusterResult]:
    """Run tasks while reporting progress, and return their results by cluster."""
    found = {}
    scope.progress.begin(operation, len(tasks))
    try:
        for result in scope.engine.run(tasks, scope.progress.working):
            found[result.cluster] = result
            scope.progress.finished(result)
    finally:
        scope.progress.end()
    return found


def _interrupted(scope: Scope, operation: Operation) -> tuple[Batch, dict[str, ClusterResult]] | None:
    """Return the batch to continue and its finished results, if they are still current."""
    limit = CONTINUE_SECONDS[operation]
    period = table.periods(scope.fleet).get(operation)
    # The next scheduled command must do all of its own work.
    batch = batches.unfinished(scope, operation, min(limit, period / 2) if period else limit)
    if batch is None:
        return None
    records, names = scope.engine.records, [cluster.name for cluster in scope.clusters]
    if batch.detached and scope.engine.running().isdisjoint((operation, key_of(name)) for name in names):
        return None
    stored = results.load_many(records, operation, names)
    kept = {name: result for name, result in stored.items() if results.completes(result, batch.id)}
    if len(kept) == len(names):  # the workers outlived their command
        idle = time.time() - max(results.seconds(result.finished) for result in kept.values())
        if operation != "backup" or idle > COMPLETE_BACKUP_SECONDS:
            return None
    return None if _outdated(scope, kept, batch) else (batch, kept)


def _outdated(scope: Scope, kept: dict[str, ClusterResult], batch: Batch) -> bool:
    """Return whether a cluster was recovered since the batch began, or has failed since its kept result passed."""
    passed = [name for name, result in kept.items() if result.state in ("ok", "warning")]
    return any(
        results.seconds(result.finished or result.started) > batch.started
        and (operation == "recover" or table.RANK[result.state] <= table.RANK["critical"])
        for operation in get_args(Operation)
        for result in results.load_many(
            scope.engine.records, operation, kept if operation == "recover" else passed
        ).values()
    )


def _record(scope: Scope, operation: Operation, batch: Batch | None) -> list[str]:
    """Save or forget the unfinished batch. Return a note on failure, because the work does not depend on it."""
    try:
        if batch:
            batches.save(scope, operation, batch)
        else:
            batches.finish(scope, operation)
    except RequorumError as err:
        return [f"cannot record this command's progress: {err.message}"]
    return []
