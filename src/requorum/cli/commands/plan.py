"""``requorum plan``: everything is read in full, and what would be done is printed as a runbook."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import click

from requorum.cli import options

if TYPE_CHECKING:
    from requorum.operations.hosts import HostSelection


@click.command()
@options.where
@options.snapshots
@options.source
@options.powered_off
@options.without
@options.seen_revision
@click.option(
    "--save", type=click.Path(path_type=Path, dir_okay=False), help="Write the plan to a file for recover --plan."
)
@options.output()
def plan(
    where: HostSelection,
    snapshots: tuple[str, ...],
    source: str,
    powered_off: tuple[str, ...],
    without: tuple[str, ...],
    seen_revision: int,
    save: Path | None,
    output: str,
) -> None:
    """Read everything in full, decide, and print the exact steps; changes nothing."""
    from requorum.cli import next_command
    from requorum.cli.render import common as render
    from requorum.cli.render import recovery as render_recovery
    from requorum.cli.terminal import console
    from requorum.operations import hosts
    from requorum.operations import plan as operation

    if save is not None:
        operation.gate_new(save)  # before minutes of reading
    with hosts.opened(where, powered_off) as world:
        planned = operation.plan_recovery(
            world,
            snapshots=snapshots,
            source=source,
            powered_off=powered_off,
            without=without,
            seen_revision=seen_revision,
        )
    next_command.remember(planned.survey, planned.verdict)
    if save is not None:
        operation.save(planned.plan, save)
    if options.for_programs(output):
        render.data(planned.plan, output)
    else:
        render_recovery.planned(planned, wide=output == "wide", commands=True)
        words = ["--plan", str(save)]
        if save is None:
            words = options.again(where, powered_off)
            words += options.sources_again(
                snapshots=snapshots, source=source, without=without, seen_revision=seen_revision
            )
        console.say("", f"to do all this: {next_command.typed('recover', *words)}")
