"""``requorum backup archive``: ship committed WAL entries to the stores."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator
from typing import TYPE_CHECKING

import click

from requorum.base import errors
from requorum.base.messages.phrases import format_count
from requorum.cli import options
from requorum.cli.backup import options as backup_options

if TYPE_CHECKING:
    from requorum.features.backups.reports.backup_archive import BackupArchive, Shipped
    from requorum.operations.hosts import HostSelection


def _interval(_ctx: click.Context, _param: click.Parameter, value: str | None) -> float:
    from requorum.inventory.backups import parse_archive_interval

    try:
        return 0.0 if value is None else parse_archive_interval(value)
    except ValueError as err:
        raise click.BadParameter(str(err)) from err


@click.command()
@options.cluster_selection
@options.ignored_checks
@backup_options.stores
@backup_options.recipients
@click.option("--follow", is_flag=True, help="Keep running, and ship at every interval. Ctrl-C stops it.")
@click.option(
    "--every",
    callback=_interval,
    metavar="DURATION",
    help="The interval of --follow, such as 5s (default: the inventory's backups.archive.every).",
)
@options.output()
def archive(
    where: HostSelection, stores: tuple[str, ...], recipients: tuple[str, ...], follow: bool, every: float, output: str
) -> int:
    """Ship the writes since the last shipment to the WAL archive.

    With the archive, losing every disk costs only the writes of the last interval, and `requorum restore --at TIME`
    reaches any time that it covers. The entries are always encrypted. No private key is needed here.

    If the archive cannot be continued, as on the first run or after a restore, the command takes a backup first.
    A cluster that came back empty is refused, until you restore it or run `requorum backup create --new-cluster`.

    To keep a replay short, it also takes a backup once `backups.archive.base_after` entries follow the newest one.

    Exits with 3 if there are warnings, such as a gap or a failure of one of several stores, and fails if every store
    does. With --follow, it reports each failure and tries again.
    """
    from requorum.features.backups.commands.archive import run

    if every and not follow:
        raise errors.UsageError("--every needs --follow", hint="add `--follow`, or omit `--every` to ship once")
    if follow:
        with (
            contextlib.suppress(KeyboardInterrupt),
            contextlib.closing(run.follow(where, stores, recipients, every=every)) as rounds,
        ):
            _print_changes(rounds, output)
        return errors.DONE
    failed, warned = 0, False
    for report in run.archive(where, stores, recipients):
        _print_report(report, output)
        failures = [store.error for store in report.stores if store.error]
        failed = failed or (failures[0].exit_code if len(failures) == len(report.stores) else 0)
        warned = warned or bool(report.warnings or failures)
    return failed or (errors.DONE_WITH_WARNINGS if warned else errors.DONE)


def _print_changes(rounds: Iterator[BackupArchive], output: str) -> None:
    """Print a store's round if it differs in kind from the one before, so that a log stays short."""
    previous: dict[tuple[str, str], object] = {}
    for report in rounds:
        (shipped,) = report.stores
        # A message may name an object or a revision, which differs in every round.
        error = shipped.error and (shipped.error.code, re.sub(r"\S*[0-9]\S*", "", shipped.error.message))
        kind = error, shipped.base, shipped.member, [reason.code for reason in report.warning_reasons]
        if previous.get((report.cluster, shipped.store)) != kind or shipped.interim_base:
            _print_report(report, output)
        elif options.is_machine_readable(output):
            _print_data(report, output)
        previous[report.cluster, shipped.store] = kind


def _print_data(report: BackupArchive, output: str) -> None:
    from requorum.cli.render import common as render

    render.print_data(report, output)


def _print_report(report: BackupArchive, output: str) -> None:
    from requorum.cli.terminal import console, failures

    if options.is_machine_readable(output):
        _print_data(report, output)
    for shipped in report.stores:
        if error := shipped.error:
            message = f"cannot archive {report.cluster} in {shipped.store}: {error.message.removeprefix(f'{shipped.store}: ')}"
            failures.print_error(error.code, message, "what is already archived is unchanged", error.advice)
        elif not options.is_machine_readable(output):
            console.print_lines(*_describe(report.cluster, shipped))
    for text in report.warnings:
        console.print_lines(f"warning: {text}", err=True)


def _describe(cluster: str, shipped: Shipped) -> Iterator[str]:
    yield f"Archived {format_count(shipped.entries, 'entry', 'entries')} of {cluster} in {shipped.store}."
    yield f"  it has every write from before {shipped.complete_at} (entry {shipped.last}, from {shipped.member})"
    if shipped.new_timeline:
        yield f"  it starts from the backup {shipped.base}, because {shipped.new_timeline}"
    if shipped.interim_base:
        yield f"  took the interim base {shipped.interim_base}, so that a restore replays fewer entries"
