"""``requorum status``: everything that requorum has left on the hosts."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

import click

from requorum import errors
from requorum.cli import options

if TYPE_CHECKING:
    from requorum.operations.hosts import HostSelection


@click.command()
@options.where
@options.powered_off
@options.output("name")
def status(where: HostSelection, powered_off: tuple[str, ...], output: str) -> int:
    """List unfinished runs, fences, locks, failed hooks, image pins and kept data, each with the command that clears it.

    It reads the hosts, so it works from any machine; hooks are known only where they ran. Changes nothing.
    Exits with 3 if a host could not be read.
    """
    from requorum.cli.render import common as render
    from requorum.cli.render import status as render_status
    from requorum.operations import hosts
    from requorum.operations import status as operation

    incomplete = False
    clusters = hosts.each_cluster(where)
    for at in clusters:
        with hosts.opened(at, powered_off) as world:
            named = at if world.inventory.main or len(clusters) == 1 else replace(at, cluster="")
            report = operation.status(world, powered_off=powered_off, options=options.again(named))
        incomplete = incomplete or bool(report.unreachable)
        if options.for_programs(output):
            render.data(report, output, [*dict.fromkeys(item.run for item in report.items if item.run)])
        else:
            render_status.status(report, wide=output == "wide")
    return errors.DONE_WITH_WARNINGS if incomplete else errors.DONE
