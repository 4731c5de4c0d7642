"""``requorum maintain``: room in the db of a cluster that serves."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from requorum import errors
from requorum.cli import confirm as cli_confirm
from requorum.cli import options

if TYPE_CHECKING:
    from requorum.operations.hosts import HostSelection


@click.command()
@options.where
@click.option("--dry-run", is_flag=True, help="Only show the sizes, and what fills the db.")
@cli_confirm.options
@options.output()
def maintain(where: HostSelection, dry_run: bool, yes: bool, confirm: str, output: str) -> int:
    """Show what fills the db; then compact, defragment one member at a time, and disarm a NOSPACE alarm.

    A CORRUPT alarm is explained, and never disarmed. Exits with 3 if an alarm still stands, or a db stays near its quota.
    """
    from requorum.cli.render import common as render
    from requorum.cli.render import power as render_power
    from requorum.operations import hosts
    from requorum.operations import maintain as operation

    operator = cli_confirm.operator(yes, confirm)
    with hosts.opened(where) as world:
        if options.for_programs(output):
            done = operation.maintain(world, operator, dry_run=dry_run)
            render.data(done, output)
        else:
            done = operation.maintain(
                world, operator, dry_run=dry_run, show=render_power.dbs, tell=render_power.measured
            )
            render_power.maintained(done)
    return errors.DONE_WITH_WARNINGS if done.warnings or done.alarms_left else errors.DONE
