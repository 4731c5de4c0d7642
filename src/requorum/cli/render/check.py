"""What a check found, for people."""

from collections.abc import Sequence

from requorum.cli.render import common as render
from requorum.cli.terminal import console
from requorum.inventory.inventory import Accepted
from requorum.operations.check import Checked
from requorum.reports.ready import Ready
from requorum.verdict.explain.summary import ago, duration
from requorum.verdict.model import Finding

_COLOURS = {"ok": "green", "warning": "yellow", "critical": "bold red"}
_RESULTS = {
    "warning": "nothing is critical, but read the warnings above",
    "critical": "act on the lines above that begin with danger",
}
"""For these states the report's summary is the worst finding, which is printed already."""
READY = {"ok": "ready", "warning": "ready, with warnings", "critical": "not ready"}


def checked(found: Checked, *, wide: bool) -> None:
    """The members, the findings, and the result in one line."""
    out, report = console.console(), found.report
    if found.proof:
        render.rows(found.proof, wide=wide)
        out.print(f"at revision {report.revision} every member has hash {report.hash}")
    _findings(report.findings, report.accepted)
    if report.ready_at:
        when = f"{report.ready_at[:10]}, {ago(report.ready_at, found.judged.survey.at)}"
        out.print(f"check --ready was last done on {when}: {READY[report.ready_state]}")
    else:
        out.print("check --ready was never done on this machine")
    out.print(console.styled((report.state, _COLOURS[report.state]), f": {_RESULTS.get(report.state, report.summary)}"))


def ready(report: Ready) -> None:
    """The answer first, then what passed on each host, then what did not."""
    out = console.console()
    out.print(console.styled(f"{report.cluster}: ", (READY[report.state], _COLOURS[report.state])))
    if report.seconds:
        out.item("  time: ", f"about {duration(report.seconds)} for a recovery (an estimate, by the size of the data)")
    for disaster, loss in report.losses.items():
        out.item("  loss: ", f"{disaster}: {loss}")
    made = render.table("host", "passed")
    for host in report.hosts:
        made.add_row(host.name, ", ".join(host.passed) or "-")
    out.print("", made, "")
    _findings(report.findings, report.accepted)
    out.print("a page to print: the same with -o html")


def _findings(findings: Sequence[Finding], accepted: Sequence[Accepted]) -> None:
    render.findings(findings, named=True)
    if any(finding.name and finding.level == "warning" for finding in findings):
        console.console().print("to live with a warning, accept its [name]: requorum help inventory")
    for one in accepted:
        console.console().print(f"accepted on {one.date}: {one.name} ({one.reason})")
