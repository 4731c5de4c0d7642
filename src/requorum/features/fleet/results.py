"""Create, store and load the latest result of each operation on each cluster."""

import datetime
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from typing import Any

import msgspec

from requorum.base import errors
from requorum.base.messages.phrases import format_duration
from requorum.base.serialization import decoding
from requorum.base.serialization.times import timestamp
from requorum.features.fleet.engine import Records, Task
from requorum.features.fleet.reports import ClusterResult, ClusterState, Operation

MAX_TEXT = 1000
MAX_DETAILS = 20
_SCHEMA = "requorum/FleetResult/v1"
_ERROR_STATES: dict[int, ClusterState] = {
    errors.Refused.exit_code: "refused",
    errors.Unreachable.exit_code: "unreachable",
    errors.NoSource.exit_code: "down",
    errors.StoppedMidway.exit_code: "unfinished",
    errors.Locked.exit_code: "locked",
}


@dataclass(frozen=True, slots=True)
class _Earlier:
    """The extra field in a running task's record. It keeps a known problem visible until there is a new result."""

    previous: ClusterResult | None = None


def now() -> str:
    """Return the current time. Milliseconds keep the results of consecutive commands in order."""
    return datetime.datetime.now(datetime.UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")


def seconds(time: str) -> float:
    """Convert a result's time to a Unix time, or to 0 if it is empty. Raises ValueError."""
    return timestamp(time) if time else 0.0


def of_task(task: Task, state: ClusterState, exit_code: int, summary: str, **fields: Any) -> ClusterResult:
    """Return a task's result, dated now. ``fields`` sets or overrides any other field."""
    time = now()
    result = ClusterResult(
        cluster=task.cluster.name,
        operation=task.operation,
        batch=task.batch,
        state=state,
        exit_code=exit_code,
        summary=summary,
        started=time,
        finished="" if state == "running" else time,
        succeeded=time if state in ("ok", "warning", "recovered") else "",
        approval=task.approval,
    )
    return replace(result, **fields)


def error_state(exit_code: int) -> ClusterState:
    """Return the state of a cluster whose operation failed with this exit code."""
    return _ERROR_STATES.get(exit_code, "failed")


def from_error(task: Task, err: errors.RequorumError) -> ClusterResult:
    """Return the result of a task that raised an error."""
    state, details = error_state(err.exit_code), (err.changed,) if err.changed else ()
    return of_task(task, state, err.exit_code, err.message, code=err.code, hint=err.advice.text, details=details)


def timed_out(task: Task) -> ClusterResult:
    """Return the result of a task that was stopped at its time limit."""
    summary = f"the {task.operation} task did not finish within {format_duration(task.timeout)}"
    hint = "check that the hosts respond, or raise `--timeout`"
    return of_task(task, "timed-out", errors.Unreachable.exit_code, summary, code="unreachable", hint=hint)


def crashed(task: Task, detail: str) -> ClusterResult:
    """Return the result of a task that ended without one. A recovery may have changed the hosts by then."""
    if task.operation == "recover":
        return from_error(task, errors.StoppedMidway(f"the recovery did not finish: {detail}"))
    return from_error(task, errors.RequorumError(f"the {task.operation} task did not finish: {detail}"))


def is_retryable(result: ClusterResult) -> bool:
    """Return whether another attempt may succeed without the operator's help."""
    if result.state == "failed":
        return result.exit_code not in (errors.UsageError.exit_code, errors.BUG)
    if result.state == "unfinished":
        return result.operation == "recover"
    return result.state in ("unreachable", "timed-out", "locked", "running")


def completes(result: ClusterResult, batch: str) -> bool:
    """Return whether a result makes it unnecessary to run its task again in ``batch``."""
    fixable = bool(result.code) and result.operation in ("check", "survey", "backup")
    return result.batch == batch and bool(result.finished) and not is_retryable(result) and not fixable


def load(records: Records, operation: Operation, name: str) -> ClusterResult | None:
    """Return a cluster's latest result, if it has one. An unreadable record gives a "failed" result without a batch."""
    raw = records.read(operation, name)
    return None if raw is None else _decode(raw, operation, name)[-1]


def load_many(records: Records, operation: Operation, names: Iterable[str]) -> dict[str, ClusterResult]:
    """Return the latest result of each named cluster that has one."""
    return {result.cluster: result for result in load_with_previous(records, operation, names)}


def load_with_previous(records: Records, operation: Operation, names: Iterable[str]) -> Iterator[ClusterResult]:
    """Yield each cluster's latest result. A "running" one follows the final result that it replaced."""
    for name, raw in records.read_many(operation, names):
        yield from _decode(raw, operation, name)


def store(records: Records, result: ClusterResult) -> ClusterResult:
    """Save a result, and return it as saved: with bounded text, and with the time of the last success."""
    result, extra = bounded(result), {}
    if (raw := records.read(result.operation, result.cluster)) is not None:
        earlier = _decode(raw, result.operation, result.cluster)
        if not result.succeeded:
            result = replace(result, succeeded=earlier[-1].succeeded, backup_seen=earlier[-1].backup_seen)
        elif result.stores_unread:
            result = replace(result, backup_seen=max(result.backup_seen, earlier[-1].backup_seen, key=seconds))
        if result.state == "running" and earlier[0].finished:
            extra["previous"] = earlier[0]
    records.write(result.operation, result.cluster, msgspec.json.encode(msgspec.to_builtins(result) | extra))
    return result


def try_to_store(records: Records, result: ClusterResult) -> ClusterResult:
    """Save a result and return it. If that fails, return it with a warning."""
    try:
        return store(records, result)
    except errors.RequorumError as err:
        unsaved = replace(
            result,
            state="warning" if result.state == "ok" else result.state,
            exit_code=result.exit_code or errors.DONE_WITH_WARNINGS,
            summary=f"{result.summary}; this result was not saved: {err.message}",
        )
        return bounded(unsaved)


def bounded(result: ClusterResult) -> ClusterResult:
    """Limit the text of a result, which may come from a host, to short printable lines."""
    details = result.details
    if len(details) > MAX_DETAILS:
        details = (*details[: MAX_DETAILS - 1], f"and {len(details) - MAX_DETAILS + 1} more")
    result = replace(result, archive_problem=_line(result.archive_problem))
    return replace(result, summary=_line(result.summary), hint=_line(result.hint), details=tuple(map(_line, details)))


def _line(text: str) -> str:
    text = text if len(text) <= MAX_TEXT else f"{text[: MAX_TEXT - 3]}..."
    return text if text.isprintable() else "".join(char if char.isprintable() else " " for char in text)


def _decode(raw: bytes, operation: Operation, name: str) -> list[ClusterResult]:
    """Return the results in a record, oldest first."""
    try:
        data = decoding.from_json(raw, dict)
        if (schema := data.get("schema", _SCHEMA)) != _SCHEMA:
            problem = f"has the format {schema}, which needs a newer requorum"
        else:
            found = decoding.from_builtins(data, _Earlier).previous, decoding.from_builtins(data, ClusterResult)
            return [_validated(result, operation, name) for result in found if result]
    except decoding.ERRORS as err:
        problem = f"is damaged: {err}"
    summary = _line(f"the stored {operation} result {problem}")
    return [
        ClusterResult(
            cluster=name, operation=operation, batch="", state="failed", exit_code=1, summary=summary, code="failed"
        )
    ]


def _validated(result: ClusterResult, operation: Operation, name: str) -> ClusterResult:
    if (result.operation, result.cluster) != (operation, name):
        raise ValueError("it belongs to another cluster or operation")
    if not 0 <= result.exit_code <= 255:
        raise ValueError("invalid exit code")
    for time in (result.started, result.finished, result.succeeded, result.backup_seen):
        seconds(time)
    return bounded(result)
