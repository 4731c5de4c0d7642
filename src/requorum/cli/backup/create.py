"""``requorum backup create``: take a backup."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

import click

from requorum.base import errors
from requorum.cli import options
from requorum.cli.backup import options as backup_options

if TYPE_CHECKING:
    from requorum.operations.hosts import HostSelection
    from requorum.reports.backup_create import BackupCreate


@click.command()
@options.cluster_selection
@options.ignored_checks
@backup_options.stores
@backup_options.choices
@options.output()
def create(where: HostSelection, output: str, **chosen: Any) -> int:
    """Take a snapshot, test that it restores, and store it.

    The snapshot comes from a caught-up follower whose data matches the majority's. It is compressed, optionally
    encrypted, and uploaded to all stores at once. Without any configuration, it goes to a directory on this machine.

    Exits with 3 if there are warnings, such as a failure of one of several stores. Fails if no store has the backup, or
    if the backup fails its test restore.
    """
    from requorum.features.backups.commands.create import create_each

    failed, warned = 0, False
    for report in create_each(where, backup_options.pop_choices(chosen)):
        _print_report(report, output)
        failed = failed or (report.error.exit_code if report.error else 0)
        warned = warned or bool(report.warnings)
    return failed or (errors.DONE_WITH_WARNINGS if warned else errors.DONE)


def _print_report(report: BackupCreate, output: str) -> None:
    from requorum.cli.render import common as render
    from requorum.cli.terminal import console, failures

    if options.is_machine_readable(output):
        render.print_data(report, output)
    elif lines := _describe(report):
        console.print_lines(*lines)
    for text in (*report.warnings, *(note.text for note in report.notes)):
        console.print_lines(f"warning: {text}", err=True)
    if error := report.error:
        changed = f"{report.id} was stored, and is marked as damaged" if report.id else ""
        failures.print_error(error.code, f"cannot back up {report.cluster}: {error.message}", changed, error.advice)


def _describe(report: BackupCreate) -> list[str]:
    from requorum.base.messages.phrases import format_count, join_names
    from requorum.cli.render.common import format_size

    manifest, check = report.manifest, report.verification
    places = [
        f"  {'this period is covered by' if upload.skipped else 'stored in'} {upload.location}"
        + (f" (this starts a new store for {report.cluster})" if upload.new_store else "")
        for upload in report.stores
        if upload.location
    ]
    if report.state == "skipped":
        return [f"No backup of {report.cluster} is due.", *places]
    if manifest is None or report.error:
        return []
    keys = "" if manifest.keys is None else f", {format_count(manifest.keys, 'key')}"
    lines = [
        f"Created backup {report.id} of {report.cluster} in {report.seconds:.1f} s.",
        f"  revision {manifest.revision}{keys}, from {manifest.source}",
        f"  {format_size(manifest.snapshot.plain_size)}, compressed to {format_size(manifest.snapshot.size)}, "
        + ("encrypted" if manifest.recipients else "not encrypted"),
        f"  test restore passed in {check.seconds:.1f} s (compared {join_names(check.compared)})"
        if check
        else "  not test-restored",
        *places,
    ]
    for result in report.pruned:
        lines.append(f"  pruned {format_count(len(result.removed), 'backup')} from {result.store}")
        lines += [f"  note: {note}" for note in result.notes]
    return lines
