"""Report each cluster's state from the stored results. No host is contacted."""

import functools
import typing
from collections.abc import Sequence
from dataclasses import replace

from requorum.base import errors
from requorum.features.fleet import results
from requorum.features.fleet.engine import MISSING_INPUT_CODES, Scope, Task
from requorum.features.fleet.model import DAY_SECONDS, Cluster, key_of
from requorum.features.fleet.reports import ClusterResult, FleetReport, FleetRow, Operation
from requorum.features.fleet.workflows import table
from requorum.features.fleet.workflows.table import RANK

_OPERATIONS: tuple[Operation, ...] = typing.get_args(Operation)
_PLANNED = ("needs-approval", "not-started")
_NO_EVIDENCE = ("failed", "unreachable", "timed-out")


def status(scope: Scope) -> FleetReport:
    """Return the last known state of the selected clusters, and which of them are overdue."""
    engine, names = scope.engine, [cluster.name for cluster in scope.clusters]
    live = engine.running()
    stored = table.by_cluster(
        result for operation in _OPERATIONS for result in results.load_with_previous(engine.records, operation, names)
    )
    live = live | engine.running()  # a task may have started or ended while the records were read
    for extra in [*engine.unrecorded(scope.clusters, stored)]:
        kept = [old for old in stored[extra.cluster] if (old.operation, old.state) != (extra.operation, "running")]
        stored[extra.cluster] = [*kept, extra]
        task = {(extra.operation, key_of(extra.cluster))}
        live = live | task if extra.state == "running" else live - task
    rows = [_row(scope, cluster, _reconcile(cluster, stored[cluster.name], live)) for cluster in scope.clusters]
    return table.of_rows(scope, "status", rows)


def _reconcile(
    cluster: Cluster, stored: Sequence[ClusterResult], live: set[tuple[Operation, str]]
) -> list[ClusterResult]:
    """Return a cluster's results, oldest first, with a "running" one for exactly the tasks that are live."""
    found = [result for result in stored if result.state != "running"]
    started = {result.operation: result for result in stored if result.state == "running"}
    for operation in _OPERATIONS:
        record = started.get(operation)
        task = Task(operation=operation, cluster=cluster, batch="")
        if (operation, key_of(cluster.name)) in live:
            waiting = f"the {operation} task is waiting to start or resume"
            found.append(record or results.of_task(task, "running", errors.DONE, waiting))
        elif record:
            lost = results.crashed(task, "it was interrupted, or could not save its result")
            found.append(
                replace(record, state=lost.state, exit_code=lost.exit_code, summary=lost.summary, code=lost.code)
            )
    return sorted(found, key=_time)


def _time(result: ClusterResult) -> float:
    """Return when a result was true. A slow check may end after a recovery, but have seen the cluster before it."""
    ended = result.finished if result.operation == "recover" else ""
    return table.trusted_seconds(ended or result.started or result.finished)


def _row(scope: Scope, cluster: Cluster, history: Sequence[ClusterResult]) -> FleetRow:
    unknown = ClusterResult(
        cluster=cluster.name,
        operation="check",
        batch="",
        state="warning",
        exit_code=errors.DONE_WITH_WARNINGS,
        summary="no result is stored",
        next_args=("fleet", "check", cluster.name),
    )
    states = [result for result in history if result.operation != "archive"]  # a shipment does not examine health
    deciding = _deciding(states) if states else unknown
    if deciding.next_needs == "key":  # an earlier call lacked it, but this one may have it
        deciding = replace(deciding, next_needs="")
    row = table.with_dates(table.row(scope, cluster, table.with_age(deciding), history), scope.fleet, history)
    row = table.with_archive(scope, row)
    if not row.overdue or RANK[row.state] < RANK["overdue"]:
        return row
    if row.state == "running":
        return replace(row, exit_code=errors.DONE_WITH_WARNINGS)
    last = {"check": row.last_check, "backup": row.last_backup}
    gaps = [f"no {name} for {table.age(last[name])}" if last[name] else f"no {name} yet" for name in row.overdue]
    remedy = replace(unknown, next_args=("fleet", row.overdue[0], cluster.name))
    if "backup" in row.overdue and table.has_unread_store(row):
        gaps[row.overdue.index("backup")] = table.BACKUP_UNKNOWN
        remedy = replace(unknown, next_needs="store")  # a backup could go to an empty mount point
    steps = table.suggestions(scope, remedy)
    return replace(
        row,
        state="overdue",
        exit_code=errors.DONE_WITH_WARNINGS,
        summary="; ".join([row.summary, *gaps] if states else gaps),
        next_command=steps[0].command,
        next=steps,
    )


def _deciding(history: Sequence[ClusterResult]) -> ClusterResult:
    """Return the result that best describes the cluster now."""
    running = [result for result in history if result.state == "running"]
    if recovery := next((result for result in running if result.operation == "recover"), None):
        return replace(recovery, exit_code=errors.DONE_WITH_WARNINGS)
    unreadable = [_unreadable(result) for result in history if result.state == "failed" and not result.batch]
    final = [result for result in history if result.state != "running" and result.batch]
    observations = [result for result in final if result.operation != "backup"]
    backup = [result for result in final if result.operation == "backup"][-1:]
    health = [functools.reduce(_update, observations)] if observations else []
    if health and backup:
        health, backup = [_with_backup(health[0], backup[0], table.last_success(history, "backup"))], []
    return min([*health, *backup, *unreadable, *running] or history, key=lambda result: RANK[result.state])


def _unreadable(result: ClusterResult) -> ClusterResult:
    """Lower an unreadable plan or recovery record to a warning. It stays until the next outage, and must not hide it."""
    if result.operation not in ("plan", "recover"):
        return replace(result, next_args=("fleet", result.operation, result.cluster))
    return replace(result, state="warning", exit_code=errors.DONE_WITH_WARNINGS, next_args=("status",))


def _update(known: ClusterResult, newer: ClusterResult) -> ClusterResult:
    """Return the newer result, unless it only says less than what is known.

    A saved plan or unfinished run stays visible if a check within a day finds the cluster still down. So does a plan
    whose approval lacked a key, a store or the inventory.
    """
    if _time(newer) - _time(known) < DAY_SECONDS:  # otherwise, this may be another outage
        still_down = newer.state == "down" and newer.operation in ("check", "survey")
        if known.state == "unfinished" and (still_down or newer.state in _NO_EVIDENCE):
            return known
        # A call that lacks an input or a key has not looked at the cluster.
        unaware = newer.code in ("usage", *MISSING_INPUT_CODES)
        if known.state in _PLANNED and (still_down or (unaware and known.plan)):
            return known
    # Only a check examines hashes, quota and backups, so a survey cannot clear its findings.
    has_findings = known.operation == "check" and known.state in ("critical", "warning")
    if has_findings and newer.operation in ("survey", "plan") and RANK[newer.state] > RANK[known.state]:
        return replace(known, next_args=("fleet", "check", known.cluster))
    return newer


def _with_backup(health: ClusterResult, backup: ClusterResult, last_backup: str) -> ClusterResult:
    """Choose between what is known about a cluster's health and its latest backup attempt.

    A failed backup gives the state only if the cluster is neither down nor critical.
    """
    stored = backup.state in ("ok", "warning")
    if stored and _time(backup) > _time(health) and health.state in ("down", "unreachable", *_PLANNED):
        return replace(
            backup,
            state="warning",
            exit_code=errors.DONE_WITH_WARNINGS,
            summary="backed up, but not checked since it was down or unreachable",
            next_args=("fleet", "check", health.cluster),
        )
    if stored:
        return backup if backup.state == "warning" and not health.exit_code else health
    if RANK[health.state] <= RANK["critical"] or results.seconds(last_backup) > _time(backup):
        return health
    again = () if backup.state == "refused" else ("fleet", "backup", backup.cluster)
    return replace(backup, summary=f"the backup failed: {backup.summary}", next_args=again)
