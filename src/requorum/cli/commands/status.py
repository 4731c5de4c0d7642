"""``requorum status``: list the fences, locks and files that requorum has left on the hosts."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

import click

from requorum.base import errors
from requorum.cli import options

if TYPE_CHECKING:
    from requorum.operations.hosts import HostSelection
    from requorum.plans.choices import Choices


@click.command()
@options.cluster_selection
@options.powered_off
@options.output("name")
@options.as_choices
def status(where: HostSelection, choices: Choices, output: str) -> int:
    """List everything that requorum has left on the hosts, with the command that clears each item.

    The list covers unfinished runs, fences, locks, pending or failed hooks, set-aside data, snapshots, run files, and
    container images protected from garbage collection. Use -o wide to show each host separately, with paths.

    The command only reads the hosts, and works from any machine. Hooks are listed only on the machine that ran the
    recovery or startup.

    Exits with 0 regardless of what is listed, 3 if a host could not be read in full, and 5 if no host responds.
    """
    from requorum.cli.render import common as render
    from requorum.cli.render import status as render_status
    from requorum.cli.terminal.current_call import CallOptions
    from requorum.operations import hosts
    from requorum.operations import status as operation

    incomplete = False
    clusters = hosts.select_clusters(where)
    for selection in clusters:
        with hosts.open_cluster(selection, choices.powered_off) as access:
            for_hints = selection if access.inventory.main or len(clusters) == 1 else replace(selection, cluster="")
            report = operation.status(
                access, powered_off=choices.powered_off, options=options.selection_args(for_hints)
            )
        incomplete = incomplete or bool(report.unreachable)
        if options.is_machine_readable(output):
            steps = CallOptions(()).complete(step for item in report.items if (step := item.suggestion))
            report = replace(report, next=steps)
            render.print_data(report, output, [*dict.fromkeys(item.run for item in report.items if item.run)])
        else:
            render_status.print_status(report, wide=output == "wide")
    return errors.DONE_WITH_WARNINGS if incomplete else errors.DONE
