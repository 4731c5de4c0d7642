"""Print what requorum has left on the hosts."""

from collections.abc import Sequence

from requorum.abridge import group_subjects
from requorum.cli.render import common as render
from requorum.cli.terminal import console
from requorum.reports.status import Item, Status
from requorum.verdict.explain.summary import format_duration

_STYLES = {"unfinished-run": "bold red", "fence": "bold red", "lock": "yellow", "hook": "yellow"}


def print_status(report: Status, *, wide: bool) -> None:
    """Print a line for each leftover fence, lock or other item. Identical items share a line unless ``wide`` is set."""
    screen = console.console()
    groups: dict[object, list[Item]] = {}
    for item in report.items:
        groups.setdefault(item if wide else (item.kind, item.run, item.what, item.command), []).append(item)
    if not groups:
        scope = "the hosts that could be read" if report.unreachable else "the hosts"
        screen.print(f"{report.cluster}: no leftover fences, locks or files on {scope}")
    for group in groups.values():
        screen.print(console.styled((f"{group[0].kind}: ", _STYLES.get(group[0].kind, "bold")), _describe_group(group)))
        for path in group[0].paths if wide else ():
            screen.print(f"  {path}", soft_wrap=True)
    for hosts, reason in group_subjects((host.host, host.why) for host in report.unreachable):
        screen.print(console.styled(("warning: ", "yellow"), f"{hosts}: {reason}"))


def describe_unfinished(item: Item) -> str:
    """Return a sentence about an unfinished run, with the command that ends it."""
    return f"run {item.run} {item.what}; " + (
        f"run `{item.command}` to finish it" if item.command else "wait for it to finish"
    )


def _describe_group(group: Sequence[Item]) -> str:
    item, sizes = group[0], [other.size for other in group if other.size is not None]
    facts = [
        f"run {item.run}" if item.run else "no run",
        "age unknown" if item.age_seconds is None else f"{format_duration(item.age_seconds)} old",
        *([render.format_size(sum(sizes))] if sizes else []),
    ]
    subject = f"{', '.join(other.host for other in group)}: " if item.host else "the run "
    if not item.command:
        advice = "wait for the run to finish"
    elif item.command.startswith("requorum "):
        advice = f"run `{item.command}`"
    else:
        advice = f"run as root on the host: {item.command}"
    return f"{', '.join(facts)}: {subject}{item.what}; {advice}"
