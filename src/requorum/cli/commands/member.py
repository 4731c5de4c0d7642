"""``requorum member replace``: a new member in the place of a broken one, while quorum holds."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from requorum import errors
from requorum.cli import completion, options
from requorum.cli import confirm as cli_confirm

if TYPE_CHECKING:
    from requorum.operations.hosts import HostSelection


@click.group()
def member() -> None:
    """Work on one member of a running cluster."""


@member.command("replace")
@click.argument("name", shell_complete=completion.members)
@options.where
@click.option(
    "--with",
    "on",
    default="",
    metavar="HOST",
    shell_complete=completion.hosts,
    help="Let another etcd host of the inventory take its place.",
)
@options.powered_off
@click.option("--dry-run", is_flag=True, help="Print every command and change nothing.")
@cli_confirm.options
@options.output("name")
def replace_member(
    name: str,
    where: HostSelection,
    on: str,
    powered_off: tuple[str, ...],
    dry_run: bool,
    yes: bool,
    confirm: str,
    output: str,
) -> int:
    """Replace the member NAME: save a snapshot, remove it, add it again as an empty learner, promote it, compare.

    NAME is the member's name, its host or its ID. Works only while the others have quorum. Nothing is restored: the new member
    gets its data from the leader.
    """
    from requorum.cli.render import common as render
    from requorum.cli.render import recovery as render_recovery
    from requorum.operations import hosts
    from requorum.operations import replace as operation

    operator = cli_confirm.operator(yes, confirm, output)
    with hosts.opened(where, powered_off) as world:
        if not dry_run:
            return render_recovery.recovery(
                operation.replace(world, name, operator, on=on, powered_off=powered_off), output
            )
        planned = operation.plan_replacement(world, name, on=on, powered_off=powered_off)
    if options.for_programs(output):
        render.data(planned.plan, output, [planned.plan.run])
    else:
        render_recovery.planned(planned, wide=output == "wide", commands=True)
    return errors.DONE
