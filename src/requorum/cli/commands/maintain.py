"""``requorum maintain``: reclaim db space in a running cluster."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from requorum.base import errors
from requorum.cli import confirm as cli_confirm
from requorum.cli import options

if TYPE_CHECKING:
    from requorum.operations.hosts import HostSelection


@click.command()
@options.cluster_selection
@click.option(
    "--dry-run", is_flag=True, help="Show the db sizes and a breakdown of their contents without changing anything."
)
@cli_confirm.options
@options.output()
def maintain(where: HostSelection, dry_run: bool, yes: bool, confirm: str, output: str) -> int:
    """Compact and defragment the dbs of a running cluster, and disarm a NOSPACE alarm.

    The command first shows the db sizes and a breakdown of their contents. It then saves a snapshot, compacts to the
    revision before the newest, and defragments one member at a time, the leader last. It never changes a quota.

    All members must be serving the same data. The command refuses to run while a CORRUPT alarm is active, and never
    disarms that alarm.

    Exits with 3 if an alarm is still active or a db is still close to its quota.
    """
    from requorum.cli.render import common as render
    from requorum.cli.render import power as render_power
    from requorum.operations import hosts
    from requorum.operations import maintain as operation

    operator = cli_confirm.make_operator(yes, confirm)
    with hosts.open_cluster(where) as access:
        if options.is_machine_readable(output):
            report = operation.maintain(access, operator, dry_run=dry_run)
            render.print_data(report, output)
        else:
            report = operation.maintain(
                access, operator, dry_run=dry_run, show=render_power.print_db_usage, tell=render_power.print_measurement
            )
            render_power.print_maintenance(report)
    return errors.DONE_WITH_WARNINGS if report.warnings or report.alarms_left else errors.DONE
