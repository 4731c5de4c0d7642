"""Print the reports of ``requorum check``."""

from collections.abc import Sequence
from dataclasses import replace

from requorum.base.messages import display_names
from requorum.base.messages.phrases import format_count, format_duration, join_names
from requorum.cli.render import common as render
from requorum.cli.render import finding_groups
from requorum.cli.terminal import console
from requorum.inventory.inventory import Accepted
from requorum.operations.check import CheckResult
from requorum.reports.ready import Ready, RestoreEstimate
from requorum.verdict.explain.summary import format_ago
from requorum.verdict.model import Finding

_COLORS = {"ok": "green", "warning": "yellow", "critical": "bold red"}
_RESULTS = {
    "warning": "review the problems marked 'warning' above; none is critical",
    "critical": "fix the problems marked 'danger' above",
}
"""The last line of the check report for each overall state other than "ok"."""
READINESS_LABELS = {"ok": "ready", "warning": "ready, with warnings", "critical": "not ready"}


def print_check(result: CheckResult, *, wide: bool) -> None:
    """Print the member table, the findings and a one-line result."""
    screen, report = console.console(), result.report
    if result.proof:
        render.print_status_table(result.proof, wide=wide)
        screen.print(f"at revision {report.revision} every member has hash {report.hash}")
    _print_findings(report.findings, report.accepted)
    if report.ready_at:
        when = f"{report.ready_at[:10]}, {format_ago(report.ready_at, result.judged.survey.at)}"
        screen.print(f"the last readiness check ran on {when}: {READINESS_LABELS[report.ready_state]}")
    else:
        screen.print("recovery readiness has never been checked from this machine; add --ready to run that check")
    for step in report.next[:1] if report.state == "critical" else ():
        screen.print(console.styled("next: ", (step.line, "bold")), soft_wrap=True)
    screen.print(
        console.styled((report.state, _COLORS[report.state]), f": {_RESULTS.get(report.state, report.summary)}")
    )


def print_readiness(report: Ready) -> None:
    """Print the readiness result, the checks that passed on each host, and the findings."""
    screen = console.console()
    screen.print(console.styled(f"{report.cluster}: ", (READINESS_LABELS[report.state], _COLORS[report.state])))
    if report.seconds:
        screen.item(
            "  time: ", f"about {format_duration(report.seconds)} for a recovery (estimated from the data size)"
        )
    if report.restore:
        screen.item("  time: ", describe_restore(report.restore))
    for disaster, loss in report.losses.items():
        screen.item("  loss: ", f"{display_names.label(display_names.LOSS_SCENARIOS, disaster)}: {loss}")
    table = render.new_table("host", "checks passed")
    for host in report.hosts:
        table.add_row(
            host.name,
            ", ".join(display_names.label(display_names.READINESS_CHECKS, name) for name in host.passed) or "-",
        )
    screen.print("", table, "")
    _print_findings(report.findings, report.accepted)
    screen.print("rerun with `-o html` to get a printable page")


def describe_restore(estimate: RestoreEstimate) -> str:
    """Return the time of a recovery from a store, and what it was estimated from."""
    work = estimate.work
    inputs = [f"a db of {render.format_size(work.db_bytes)}"]
    if work.test_restore_seconds is not None:
        inputs.append(f"a test restore that took {format_duration(max(work.test_restore_seconds, 1))}")
    if work.entries:
        entries = format_count(work.entries, "archived entry", "archived entries")
        inputs.append(f"{entries} at an assumed {estimate.entries_per_second} per second")
    return (
        f"about {format_duration(estimate.seconds)} to recover from the backup {work.backup} "
        f"(estimated from {join_names(inputs)})"
    )


def _print_findings(findings: Sequence[Finding], accepted: Sequence[Accepted]) -> None:
    named = [
        replace(item, text=f"{item.text} [{item.name}]", fix=item.advice)
        if item.name and item.level == "warning"
        else item
        for item in findings
    ]
    if console.console().is_terminal:  # the top of a long report scrolls away
        named.sort(key=lambda item: item.level == "danger")
    finding_groups.print_findings(console.console(), named)
    if any(finding.name and finding.level == "warning" for finding in findings):
        console.console().print(
            "to silence a warning, list its name (shown in brackets) under `accepted` in the inventory; see "
            "`requorum help inventory`"
        )
    for warning in accepted:
        console.console().print(
            f"warning {warning.name} is silenced in the inventory (accepted on {warning.date}): {warning.reason}"
        )
