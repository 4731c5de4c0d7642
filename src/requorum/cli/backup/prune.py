"""``requorum backup prune``: delete the backups that a retention policy does not keep."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

import click

from requorum.base import errors
from requorum.base.messages.phrases import format_count
from requorum.cli import options
from requorum.cli.backup import options as backup_options
from requorum.cli.options import F

if TYPE_CHECKING:
    from requorum.operations.hosts import HostSelection
    from requorum.reports.backup_prune import BackupPrune, PrunedStore


def _count(rule: str, text: str) -> Callable[[F], F]:
    return click.option(f"--keep-{rule}", type=click.IntRange(min=0), metavar="N", help=text)


def _period(_ctx: click.Context, _param: click.Parameter, value: str | None) -> float | None:
    if value is None:
        return None
    from requorum.inventory.backups import parse_retention_period

    try:
        return parse_retention_period(value)
    except ValueError as err:
        raise click.BadParameter(str(err)) from err


@click.command()
@_count("last", "Keep the N newest backups.")
@_count("hourly", "Keep the newest backup of each of the last N hours that have one.")
@_count("daily", "Keep the newest backup of each of the last N days that have one.")
@_count("weekly", "Keep the newest backup of each of the last N weeks that have one.")
@_count("monthly", "Keep the newest backup of each of the last N months that have one.")
@_count("yearly", "Keep the newest backup of each of the last N years that have one.")
@click.option(
    "--keep-within",
    callback=_period,
    metavar="DURATION",
    help="Keep every backup taken within this time of the newest one, such as 12h, 30d or 1y.",
)
@click.option(
    "--keep-archive",
    callback=_period,
    metavar="DURATION",
    help="Keep every time within this long of the WAL archive's end restorable (default: the inventory's "
    "backups.archive.keep, or else all entries that follow a kept backup).",
)
@click.option("--dry-run", is_flag=True, help="Show what would be kept and why, but do not delete anything.")
@click.option(
    "--cluster-of",
    default="",
    metavar="ID",
    help="Prune the cluster that this backup was taken from, instead of asking the hosts which cluster they run.",
)
@click.option(
    "--ignore-failed-upload", is_flag=True, help="Prune although the last upload failed, to free space in a full store."
)
@backup_options.stores
@options.cluster_selection
@options.ignored_checks
@options.output()
def prune(
    where: HostSelection,
    stores: tuple[str, ...],
    dry_run: bool,
    cluster_of: str,
    ignore_failed_upload: bool,
    keep_archive: float | None,
    output: str,
    **rules: Any,
) -> int:
    """Permanently delete the backups that no --keep option keeps. Does not ask for confirmation.

    The options replace the inventory's policy. All periods are in UTC. The last verified backup and other
    clusters' backups are always kept. Nothing is deleted without a policy, or after a failed upload.

    Exits with 3 if there are warnings or only part of the work was done, 4 if a safety check refused, and 1 if the
    stores failed.
    """
    from requorum.cli.render import common as render
    from requorum.features.backups.commands import prune as operation
    from requorum.features.backups.commands import targets
    from requorum.inventory.backups import Retention

    given = {name.removeprefix("keep_"): value for name, value in rules.items() if value is not None}
    keep = Retention(**given) if given else None
    results: list[PrunedStore] = []
    with targets.open_targets(where, stores) as selected:
        for report in operation.prune(
            selected,
            keep,
            cluster_of=cluster_of,
            ignore_failed_upload=ignore_failed_upload,
            dry_run=dry_run,
            keep_archive=keep_archive or 0.0,
        ):
            results += report.stores
            if options.is_machine_readable(output):
                render.print_data(report, output)
            else:
                _print_report(report)
    return _conclude(results)


def _print_report(report: BackupPrune) -> None:
    from requorum.cli.render.common import format_size, new_table
    from requorum.cli.terminal import console

    screen = console.console()
    for store in report.stores:
        place = f"{store.store}/{report.cluster}"
        if not store.backups:
            if store.state == "done":
                screen.print(f"{place}: there are no backups")
            continue
        labels = {"keep": "keep", "removed": "deleted", "remove": "would delete" if report.dry_run else "not deleted"}
        table = new_table("id", ">size", "action", "reasons")
        for backup in store.backups:
            table.add_row(backup.id, format_size(backup.size), labels[backup.action], ", ".join(backup.reasons))
        action = "remove" if report.dry_run else "removed"
        sizes = [backup.size for backup in store.backups if backup.action == action]
        screen.print(
            f"{place}: {labels[action]} {len(sizes)} of {format_count(len(store.backups), 'backup')} "
            f"({format_size(sum(sizes))})"
        )
        screen.print(table)
        if store.archive_objects:
            count, size = format_count(store.archive_objects, "object"), format_size(store.archive_size)
            screen.print(f"{place}: {labels[action]} {count} of the WAL archive ({size})")


def _conclude(results: Sequence[PrunedStore]) -> int:
    """Print the notes and warnings, and return the exit code. Raises an error if no store was pruned."""
    from requorum.cli.terminal import console

    stopped = [store for store in results if store.state in ("refused", "failed")]
    none_done = stopped and all(store.state != "done" for store in results)
    fatal = stopped.pop() if none_done and not any(store.removed for store in results) else None
    warnings = [warning for store in results for warning in store.warnings]
    warnings += ["; ".join(filter(None, (store.problem, store.hint))) for store in stopped]
    screen = console.console(err=True)
    for note in (note for store in results for note in store.notes):
        screen.print(f"note: {note}")
    for warning in warnings:
        screen.print(console.styled(("warning: ", "yellow"), warning))
    if fatal and fatal.state == "refused":
        raise errors.Refused(fatal.problem, code="prune-unsafe", hint=fatal.advice, changed="nothing was deleted")
    if fatal:
        changed = "the store confirmed no deletion" if fatal.backups else "nothing was deleted"
        raise errors.RequorumError(fatal.problem, code="store-failed", hint=fatal.advice, changed=changed)
    return errors.DONE_WITH_WARNINGS if warnings else errors.DONE
