"""``requorum backup get``: unpack a stored backup into a directory."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import click

from requorum.base import errors
from requorum.cli import options
from requorum.cli.backup import options as backup_options

if TYPE_CHECKING:
    from requorum.operations.hosts import HostSelection


@click.command()
@click.argument("backup")
@click.argument("directory", type=click.Path(path_type=Path))
@backup_options.stores
@options.cluster_selection
@options.output()
def get(backup: str, directory: Path, where: HostSelection, stores: tuple[str, ...], output: str) -> int:
    """Download, decrypt and check a backup's files into DIRECTORY, which only you can read.

    BACKUP is `latest`, an ID, the start of an ID, or its last six characters. DIRECTORY must be new or empty. It gets
    snapshot.db, manifest.json, config/HOST/PATH and, if the backup has them, secrets/HOST/PATH. An encrypted backup
    needs --identity. If one store's copy is damaged, the next is used.

    Exits with 3 if there are warnings, and 1 if no copy could be unpacked.
    """
    from requorum.base.shell import shellwords
    from requorum.cli.render import common as render
    from requorum.cli.terminal import console, text
    from requorum.features.backups.commands import getting, targets

    with targets.open_targets(where, stores) as selected:
        if len(selected) > 1:
            raise errors.UsageError("a directory holds the backup of one cluster", hint="use `--cluster NAME`")
        report = getting.get(selected[0], backup, directory, where.identities)
    if options.is_machine_readable(output):
        render.print_data(report, output)
    else:
        console.print_lines(
            f"Unpacked backup {report.id} of {report.cluster} from {report.store} into {report.directory}:",
            *(f"  {text.printable(name)}" for name in report.files),
            "The files are not encrypted, and hold every Secret. When you are done, run "
            f"`{shellwords.join(['rm', '-r', report.directory])}`.",
        )
    if report.manifest.has_secrets and report.manifest.hosts is not None:
        for name in report.manifest.lacking:
            remedy = "no readable backup has them all"
            if other := report.lacking_in.get(name):
                remedy = f"run `{shellwords.requorum('backup', 'get', other, f'{directory}-{name}')}` to get them"
            console.print_lines(f"note: this backup lacks some or all files of {name}; {remedy}", err=True)
    if report.warnings:
        console.print_lines(*(f"warning: {warning}" for warning in report.warnings), err=True)
    return errors.DONE_WITH_WARNINGS if report.warnings else errors.DONE
