"""Describe a fleet's rows in the same words on the terminal and on the HTML page."""

from collections import Counter
from collections.abc import Iterable
from datetime import datetime
from typing import Literal, get_args

from requorum.base.messages.phrases import format_duration
from requorum.features.fleet.reports import ClusterState, FleetReport, FleetRow

Severity = Literal["problem", "attention", "running", "good"]
_SEVERITIES: dict[ClusterState, Severity] = {
    "needs-approval": "attention",
    "not-started": "attention",
    "overdue": "attention",
    "warning": "attention",
    "running": "running",
    "recovered": "good",
    "ok": "good",
}
_MIN_REPEAT = 40
"""A clause of at most this many characters may well be repeated by chance."""
_STYLES = {"problem": "bold red", "attention": "yellow", "running": "cyan", "good": "green"}


def severity(state: ClusterState) -> Severity:
    """Return the group of states that share a color."""
    return _SEVERITIES.get(state, "problem")


def style(state: ClusterState) -> str:
    """Return a state's terminal style."""
    return _STYLES[severity(state)]


def count_states(states: Iterable[ClusterState]) -> dict[ClusterState, int]:
    """Count the clusters in each state that occurs, worst first."""
    counts = Counter(states)
    return {state: counts[state] for state in get_args(ClusterState) if counts[state]}


def format_states(states: Iterable[ClusterState]) -> str:
    """Return a phrase such as "1 down, 19 ok"."""
    return ", ".join(f"{count} {state}" for state, count in count_states(states).items())


def age(time: str, now: str) -> str:
    """Return the age of a stored time, such as "3 h"."""
    if not time:
        return "never"
    try:
        seconds = (datetime.fromisoformat(now) - datetime.fromisoformat(time)).total_seconds()
    except (ValueError, TypeError):
        return "unknown"
    return "future" if seconds < -60 else format_duration(max(seconds, 0))


def archive_lag(row: FleetRow) -> str:
    """Return the lag of a row's WAL archive, "never" or "unknown". It is empty without an archive."""
    return row.archive if row.archive_lag is None else format_duration(row.archive_lag)


def facts(row: FleetRow) -> list[tuple[str, str]]:
    """Return labeled lines for an outage, or a backup or archive problem, that the row's state and summary do not show."""
    lines = [("health", "down")] if row.down and row.state != "down" else []
    lines += [("archive", row.archive_problem)] if row.archive_problem not in row.summary else []
    shown = row.backup_problem in row.summary
    return lines if shown else [*lines, ("backup", f"the last attempt failed: {row.backup_problem}")]


def hint(row: FleetRow) -> str:
    """Return the hint of the latest result that has the row's state."""
    return next((result.hint for result in reversed(row.results) if result.state == row.state), "")


def details(row: FleetRow, report: FleetReport) -> list[tuple[str, str]]:
    """Return labeled lines with what the row's summary omits. In a status, results may be old, so each shows its age."""
    lines: list[tuple[str, str]] = []
    for result in row.results:
        dated = report.command == "status" and result.finished
        summary = f"{result.summary} (age: {age(result.finished, report.at)})" if dated else result.summary
        others = (detail for detail in result.details if detail != result.summary)
        lines += [
            (result.operation, text)
            for text in (summary, *others)
            if result.summary not in row.summary or text != summary
        ]
        if result.plan:
            lines += [("run", result.plan.run), ("digest", result.plan.digest)]
        if result.approval:
            lines.append(("approved", f"by {result.approval.by} at {result.approval.at}"))
    return without_repeats(row, lines)


def without_repeats(row: FleetRow, lines: Iterable[tuple[str, str]]) -> list[tuple[str, str]]:
    """Omit from each labeled line the final clauses that the row has already given, such as the reason for a loss."""
    shown, said = list[tuple[str, str]](), row.summary
    for label, text in lines:
        clauses = text.split(": ")
        while clauses and len(clauses[-1]) > _MIN_REPEAT and clauses[-1] in said:
            clauses.pop()
        if clauses and (line := (label, ": ".join(clauses))) not in shown:
            shown.append(line)
        said += f"\n{text}"
    return shown
