"""Print what requorum has left on the hosts."""

from collections.abc import Sequence

from requorum.base.messages.long_lists import group_subjects
from requorum.base.messages.phrases import format_duration
from requorum.cli.render import common as render
from requorum.cli.terminal import console
from requorum.reports.status import Item, Status

_STYLES = {"unfinished-run": "bold red", "fence": "bold red", "lock": "yellow", "hook": "yellow"}


def print_status(report: Status, *, wide: bool) -> None:
    """Print the leftover fences, locks and other items, grouped by the command that clears them.

    Identical items share a line unless ``wide`` is set.
    """
    screen = console.console()
    if not report.items:
        scope = "the hosts that could be read" if report.unreachable else "the hosts"
        screen.print(f"{report.cluster}: no leftover fences, locks or files on {scope}")
    for position, command in enumerate(dict.fromkeys(item.command for item in report.items)):
        if position:
            screen.print("")
        items = [item for item in report.items if item.command == command]
        _print_items(screen, items, wide=wide)
        screen.print(_advice(items[0]))
    for hosts, reason in group_subjects((host.host, host.why) for host in report.unreachable):
        screen.print(console.styled(("warning: ", "yellow"), f"{hosts}: {reason}"))


def describe_unfinished(item: Item) -> str:
    """Return a sentence about an unfinished run, with the command that ends it."""
    return f"run {item.run} {item.what}; " + (
        f"run `{item.command}` to finish it" if item.command else "wait for it to finish"
    )


def _print_items(screen: console.Screen, items: Sequence[Item], *, wide: bool) -> None:
    groups: dict[object, list[Item]] = {}
    for item in items:
        groups.setdefault(item if wide else (item.kind, item.run, item.what), []).append(item)
    for group in groups.values():
        screen.print(console.styled((f"{group[0].kind}: ", _STYLES.get(group[0].kind, "bold")), _describe_group(group)))
        for path in group[0].paths if wide else ():
            screen.print(f"  {path}", soft_wrap=True)


def _describe_group(group: Sequence[Item]) -> str:
    item, sizes = group[0], [other.size for other in group if other.size is not None]
    facts = [
        f"run {item.run}" if item.run else "no run",
        "age unknown" if item.age_seconds is None else f"{format_duration(item.age_seconds)} old",
        *([render.format_size(sum(sizes))] if sizes else []),
    ]
    subject = f"{', '.join(other.host for other in group)}: " if item.host else "the run " if item.run else ""
    return f"{', '.join(facts)}: {subject}{item.what}"


def _advice(item: Item) -> str:
    if not item.command:
        return "wait for the run to finish"
    if item.on_host:
        return f"run `{item.command}` as root on the host"
    if item.rollback_preview:
        # Not every run can be rolled back, and the preview reports any refusal.
        return f"run `{item.command}` to continue the run, or `{item.rollback_preview}` to preview a rollback"
    return f"run `{item.command}`"
