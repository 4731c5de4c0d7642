"""The ``requorum backup list`` and ``requorum backup show`` commands."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from requorum.base import errors
from requorum.cli import options
from requorum.cli.backup import options as backup_options

if TYPE_CHECKING:
    from requorum.operations.hosts import HostSelection


@click.command("list")
@backup_options.stores
@options.cluster_selection
@options.output("name", names="the IDs of the usable backups")
def list_backups(where: HostSelection, stores: tuple[str, ...], output: str) -> int:
    """List the backups, newest first, and when each was last restored in a test. Changes nothing.

    The command needs only the stores, so it works while the cluster is down. Without an inventory, it lists every
    cluster in them. With one, it asks the hosts for up to 8 s which cluster they run, to mark the backups of another
    cluster or of an abandoned timeline. It reads records and compares sizes; `requorum backup verify` reads the data.

    If there is a WAL archive, it also shows the times that can be restored, and any gaps.

    Exits with 3 if there are warnings, such as a damaged backup or a failed store, and 1 if no store can be read.
    """
    from requorum.cli.backup import listing_text
    from requorum.cli.render import common as render
    from requorum.features.backups.commands import listing, targets

    with targets.open_targets(where, stores, every=True) as selected:
        reports = [listing.list_backups(target) for target in selected]
    for report in reports:
        if options.is_machine_readable(output):
            render.print_data(report, output, [b.id for b in report.backups if b.state in ("verified", "unverified")])
        else:
            listing_text.print_list(report, wide=output == "wide")
            if report.archive:
                listing_text.print_archive(report.archive)
        listing_text.print_remarks(report, [target.cluster for target in selected])
    return errors.DONE_WITH_WARNINGS if any(report.warnings for report in reports) else errors.DONE


@click.command()
@click.argument("backup", default="latest")
@backup_options.stores
@options.cluster_selection
@options.output()
def show(backup: str, where: HostSelection, stores: tuple[str, ...], output: str) -> int:
    """Describe one backup: its cluster, files, copies and checks. Changes nothing.

    BACKUP is `latest` (the default), an ID, the start of an ID, or its last six characters. The command needs only the
    stores, so it works while the cluster is down.

    Exits with 3 if there are warnings, such as a damaged copy, and 6 if there is no latest backup.
    """
    from requorum.cli.backup import listing_text
    from requorum.cli.render import common as render
    from requorum.features.backups.commands import listing, targets

    with targets.open_targets(where, stores, every=True) as selected:
        reports = listing.show_in_any(selected, backup)
    for report in reports:
        if options.is_machine_readable(output):
            render.print_data(report, output)
        else:
            listing_text.print_backup(report)
        listing_text.print_remarks(report, [shown.cluster for shown in reports])
    return errors.DONE_WITH_WARNINGS if any(report.warnings for report in reports) else errors.DONE
