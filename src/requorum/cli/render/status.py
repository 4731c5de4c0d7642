"""Print what requorum has left on the hosts."""

from collections.abc import Sequence

from requorum.cli.render import common as render
from requorum.cli.terminal import console
from requorum.reports.status import Item, Status
from requorum.verdict.explain.summary import duration

_STYLES = {"unfinished-run": "bold red", "fence": "bold red", "lock": "yellow", "hook": "yellow"}


def status(report: Status, *, wide: bool) -> None:
    """Print one line for each item. Unless ``wide``, items that differ only in their host share a line."""
    out = console.console()
    groups: dict[object, list[Item]] = {}
    for item in report.items:
        groups.setdefault(item if wide else (item.kind, item.run, item.what, item.command), []).append(item)
    if not groups:
        where = "the hosts that could be read" if report.unreachable else "the hosts"
        out.print(f"{report.cluster}: requorum has left nothing on {where}")
    for same in groups.values():
        out.print(console.styled((f"{same[0].kind}: ", _STYLES.get(same[0].kind, "bold")), _line(same)))
        for path in same[0].paths if wide else ():
            out.print(f"  {path}", soft_wrap=True)
    for host in report.unreachable:
        out.print(console.styled(("warning: ", "yellow"), f"{host.host}: {host.why}"))


def unfinished(item: Item) -> str:
    """Return a sentence about an unfinished run, with the command that ends it."""
    return f"run {item.run} {item.what}; " + (f"to finish it, run: {item.command}" if item.command else "let it end")


def _line(same: Sequence[Item]) -> str:
    item, sizes = same[0], [other.size for other in same if other.size is not None]
    facts = [
        f"run {item.run}" if item.run else "no run",
        "age unknown" if item.age_seconds is None else f"{duration(item.age_seconds)} old",
        *([render.size(sum(sizes))] if sizes else []),
    ]
    subject = f"{', '.join(other.host for other in same)}: " if item.host else "the run "
    if not item.command:
        advice = "let the run end"
    elif item.command.startswith("requorum "):
        advice = f"run: {item.command}"
    else:
        advice = f"run as root there: {item.command}"
    return f"{', '.join(facts)}: {subject}{item.what}; {advice}"
