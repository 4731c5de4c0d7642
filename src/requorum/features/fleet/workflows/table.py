"""Build a fleet's report: one row per cluster, worst first, each with its next command."""

import contextlib
import time
import typing
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace

from requorum.base import errors
from requorum.base.messages.long_lists import abridged
from requorum.base.messages.phrases import format_duration
from requorum.base.messages.suggestion import KEY_NEEDED, Need, Suggestion, suggest
from requorum.features.fleet.engine import Scope, Task
from requorum.features.fleet.model import Cluster, Fleet
from requorum.features.fleet.reports import ClusterResult, ClusterState, FleetReport, FleetRow, Operation
from requorum.features.fleet.results import bounded, from_error, load_many, now, seconds

RANK: dict[ClusterState, int] = {state: rank for rank, state in enumerate(typing.get_args(ClusterState))}
"""The position of each state, worst first."""
OVERDUE_PERIODS = 2
CLOCK_SKEW_SECONDS = 900
BACKUP_UNKNOWN = "the last backup is unknown, because a store was not read"
_CLUSTER_FAULTS = ("failed", "no-quorum", "member-diverged", "member-db-damaged")
_SINGLE_COMMANDS = {"check": ("check",), "backup": ("backup", "create"), "archive": ("check",)}


def report(scope: Scope, command: str, results: Iterable[ClusterResult], notes: Iterable[str] = ()) -> FleetReport:
    """Return a report with a row for each cluster in ``results``. A cluster's last result decides its state."""
    shown, stored = by_cluster(results), list[ClusterResult]()
    try:
        for operation in periods(scope.fleet):
            if operation != command:
                stored += load_many(scope.engine.records, operation, shown).values()
    except errors.RequorumError as err:
        notes = [*notes, f"cannot read the times of the last checks and backups: {err.message}"]
    history = by_cluster(stored)
    rows = [
        with_dates(row(scope, cluster, own[-1], own), scope.fleet, [*own, *history[cluster.name]])
        for cluster in scope.clusters
        if (own := shown[cluster.name])
    ]
    if command in ("check", "backup"):
        rows = [with_archive(scope, row) for row in rows]
    elif command == "archive":  # the last check's lag no longer applies
        rows = [replace(row, archive_lag=None) for row in rows]
    if command == "check":
        notes = [*notes, *_overdue_notes([row for row in rows if "backup" in row.overdue])]
    return of_rows(scope, command, rows, notes)


def _overdue_notes(rows: Sequence[FleetRow]) -> Iterator[str]:
    if names := [row.name for row in rows if not has_unread_store(row)]:
        yield f"no backup in the last two periods: {abridged(names)}"
    if names := [row.name for row in rows if has_unread_store(row)]:
        yield f"{BACKUP_UNKNOWN}: {abridged(names)}"


def has_unread_store(row: FleetRow) -> bool:
    """Return whether a row's latest check could not read a store, or failed before it tried."""
    checks = [result for result in row.results if result.operation == "check" and result.finished]
    return bool(checks and (checks[-1].stores_unread or checks[-1].code))


def of_rows(scope: Scope, command: str, rows: Iterable[FleetRow], notes: Iterable[str] = ()) -> FleetReport:
    """Sort rows into a report, with outages first. Its exit code is that of the worst row that failed, or 3 or 0."""
    rows = [*_with_duplicates(scope, [*rows]), *_unusable_rows(scope)]
    ordered = sorted(rows, key=lambda row: (RANK[row.state], -row.priority, row.name))
    codes = [row.exit_code for row in ordered if row.exit_code]
    ordered.sort(key=lambda row: not (row.down or row.state == "unfinished"))
    if any(row.archive_problem and row.archive != "unknown" for row in rows):
        is_local = scope.engine.name == "local"
        service = "`requorum fleet archive --follow` as a service" if is_local else "`requorum fleet schedule`"
        notes = [*notes, f"if no archiver is running, run {service}"]
    return FleetReport(
        fleet=scope.fleet.name,
        command=command,
        engine=scope.engine.name,
        at=now(),
        exit_code=min(codes, key=lambda code: code == errors.DONE_WITH_WARNINGS, default=errors.DONE),
        periods={str(operation): period for operation, period in periods(scope.fleet).items()},
        clusters=tuple(ordered),
        notes=tuple(dict.fromkeys((*scope.fleet.notes, *notes))),
    )


def _with_duplicates(scope: Scope, rows: Sequence[FleetRow]) -> Iterator[FleetRow]:
    """Yield the rows, with an error in each that reads the same disks as another. One of them is not what it claims.

    Cluster IDs would not do, because sites that are built alike have the same ones.
    """
    disks = {row.name: next((result.disks for result in reversed(row.results) if result.disks), ()) for row in rows}
    readers = defaultdict(list)
    for name, ids in disks.items():
        for disk in ids:
            readers[disk].append(name)
    inventories = {cluster.name: cluster.inventory for cluster in scope.clusters}
    for item in rows:
        others = sorted({name for disk in disks[item.name] for name in readers[disk]} - {item.name})
        problem = f"this is the same cluster as {abridged(others)}; check the hosts in {inventories[item.name]}"
        if not others:
            yield item
        elif RANK[item.state] <= RANK["critical"]:
            yield replace(item, summary=f"{item.summary}; {problem}")
        else:
            yield replace(item, state="critical", exit_code=errors.RequorumError.exit_code, summary=problem)


def _unusable_rows(scope: Scope) -> list[FleetRow]:
    stored, names = list[ClusterResult](), [cluster.name for cluster in scope.unusable]
    with contextlib.suppress(errors.RequorumError):  # reported with the other rows
        for operation in periods(scope.fleet):
            stored += load_many(scope.engine.records, operation, names).values()
    rows, history = [], by_cluster(stored)
    for cluster in scope.unusable:
        assert cluster.error is not None
        result = from_error(Task(operation="check", cluster=cluster, batch=""), cluster.error)
        result = bounded(replace(result, next_args=("fleet", "check")))
        rows.append(with_dates(row(scope, cluster, result, [result]), scope.fleet, history[cluster.name]))
    return rows


def by_cluster(results: Iterable[ClusterResult]) -> defaultdict[str, list[ClusterResult]]:
    """Group results by the name of their cluster."""
    groups = defaultdict(list)
    for result in results:
        groups[result.cluster].append(result)
    return groups


def periods(fleet: Fleet) -> dict[Operation, int]:
    """Return the expected seconds between checks and between backups; 0 means that none is expected."""
    return {"check": fleet.check_every, "backup": fleet.backup_every}


def row(scope: Scope, cluster: Cluster, deciding: ClusterResult, results: Sequence[ClusterResult]) -> FleetRow:
    """Return a cluster's row, with the state and next command of the ``deciding`` result."""
    steps = suggestions(scope, deciding)
    return FleetRow(
        name=cluster.name,
        labels=cluster.labels,
        priority=cluster.priority,
        state=deciding.state,
        exit_code=deciding.exit_code,
        summary=deciding.summary,
        next_command=steps[0].command if steps else "",
        next=steps,
        down=deciding.down or deciding.state in ("down", "needs-approval", "not-started"),
        needs_approval=deciding.state == "needs-approval",
        results=tuple(results),
        archive_lag=deciding.archive_lag,
    )


def with_dates(row: FleetRow, fleet: Fleet, history: Sequence[ClusterResult]) -> FleetRow:
    """Add the times of the last check and backup to a row, which of them are overdue, and any failed backup."""
    last = {operation: last_success(history, operation) for operation in periods(fleet)}
    overdue = tuple(
        operation
        for operation, period in periods(fleet).items()
        if period and time.time() - seconds(last[operation]) > OVERDUE_PERIODS * period
    )
    attempts = [result for result in history if result.operation == "backup" and result.finished][-1:]
    failed = [result for result in attempts if result.state not in ("ok", "warning")]
    problem = failed[0].summary if failed and seconds(failed[0].finished) > seconds(last["backup"]) else ""
    checks = [result for result in history if result.operation == "check" and result.finished]
    row = replace(row, archive_lag=checks[-1].archive_lag if checks else row.archive_lag)
    return replace(row, last_check=last["check"], last_backup=last["backup"], overdue=overdue, backup_problem=problem)


def with_archive(scope: Scope, row: FleetRow) -> FleetRow:
    """Add the latest state of the WAL archive in a row's results. With a problem, the row is at least a warning.

    Only a check or backup clears a problem that it found, because one shipment does not show that more will follow.
    """
    step = ("fleet", "archive", row.name)
    problem, shipped = "", False
    for result in (result for result in row.results if result.finished):
        if result.operation == "archive":
            problem, shipped = result.summary if result.exit_code else problem, not result.exit_code
        elif result.archive or (result.operation in ("check", "backup") and not result.code):
            lag = result.archive_lag if result.archive else row.archive_lag
            row, problem = replace(row, archive=result.archive, archive_lag=lag), result.archive_problem
            shipped = not problem
    replaces_step = any(item.args[:2] == step[:2] for item in row.next)
    if problem and row.state in ("ok", "recovered"):
        row = replace(row, state="warning", exit_code=errors.DONE_WITH_WARNINGS, summary=f"{row.summary}; {problem}")
        replaces_step = not row.next
    if replaces_step:
        args = ("fleet", "check", row.name) if shipped or row.archive == "unknown" else step
        needs: Need = "store" if row.archive == "unknown" else ""
        steps = suggestions(scope, replace(row.results[-1], next_args=args, next_needs=needs))
        row = replace(row, next=steps, next_command=steps[0].command)
    return replace(row, archive_problem=problem)


def last_success(history: Sequence[ClusterResult], operation: Operation) -> str:
    """Return when an operation last did its job, or an empty string."""
    times = [result.succeeded for result in history if result.operation == operation]
    times += [result.backup_seen for result in history if operation == "backup"]
    return max(filter(trusted_seconds, times), key=seconds, default="")


def trusted_seconds(moment: str) -> float:
    """Return a Unix time, or 0 if it is in the future. A wrong clock must not keep a result current forever."""
    return seconds(moment) if seconds(moment) <= time.time() + CLOCK_SKEW_SECONDS else 0.0


def age(moment: str) -> str:
    """Format the time that has passed since ``moment``."""
    return format_duration(max(time.time() - seconds(moment), 0))


def with_age(result: ClusterResult) -> ClusterResult:
    """Start a stored result's summary with its age, so that it is not mistaken for a new one."""
    return replace(result, summary=f"{age(result.finished)} ago: {result.summary}") if result.finished else result


def suggestions(scope: Scope, result: ClusterResult) -> tuple[Suggestion, ...]:
    """Return a result's next command, if it has one, without the options that select the fleet or the cluster."""
    args, needs = result.next_args or _default_args(result), result.next_needs if result.next_args else ""
    if args[:1] == ("fleet",):
        words = [word for word in args if word != "--"]
        needs = "key" if tuple(words[-2:]) == KEY_NEEDED else needs
        # A saved plan names the key that it was made with. This call may have it, and Jobs take it from a Secret.
        has_key = "--identity" in scope.args and not result.next_needs
        if needs == "key" and (has_key or scope.engine.name != "local"):
            words, needs = words[:-2], "" if has_key else "repair"
        if result.cluster.startswith("-") and result.cluster in words:
            words.remove(result.cluster)
            words += ["--", result.cluster]
        args = tuple(words)
    return (suggest(*args, needs=needs),) if args else ()


def _default_args(result: ClusterResult) -> tuple[str, ...]:
    """Return the next command for a result that names none."""
    match result.state:
        case "ok" | "recovered":
            return ()
        case "running" if result.operation == "recover":
            return ("status",)
        case "running":
            return ("fleet", "status", result.cluster)
        case "needs-approval":
            return ("fleet", "approve", result.cluster)
        case "locked":
            return ("status",)
        case "unreachable":
            return ("check", "--ready")
        case "failed" | "refused" if result.operation in ("backup", "archive") and result.code in _CLUSTER_FAULTS:
            return ("fleet", "check", result.cluster)
        case "refused" if result.code == "store-other-cluster":
            return ("backup", "list")
        case "failed" | "timed-out" | "unfinished" | "not-started":
            return ("fleet", "recover" if result.operation == "plan" else result.operation, result.cluster)
        case _:
            return _SINGLE_COMMANDS.get(result.operation, ("survey",))
