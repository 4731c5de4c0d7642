"""``requorum plan``: print the steps of a recovery as a runbook."""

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
@options.without()
@options.seen_revision
@click.option(
    "--save",
    type=click.Path(path_type=Path, dir_okay=False),
    help="Also save the plan to this file, for `requorum recover --plan FILE`. The file must not exist yet.",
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
    """Print every step of a recovery, with its exact commands. Changes nothing on the hosts.

    The command reads every db and WAL in full and chooses how to recover, as `requorum recover` does. It exits with 4
    if any member responds and has a leader.
    """
    from requorum.cli import next_command
    from requorum.cli.render import common as render
    from requorum.cli.render import recovery as render_recovery
    from requorum.cli.terminal import console
    from requorum.operations import hosts
    from requorum.operations import plan as operation

    if save is not None:
        operation.gate_new(save)  # fail early, because the survey can take minutes
    with hosts.opened(where, powered_off) as access:
        planned = operation.plan_recovery(
            access,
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
        args = ["--plan", str(save)]
        if save is None:
            args = options.again(where, powered_off)
            args += options.sources_again(
                snapshots=snapshots, source=source, without=without, seen_revision=seen_revision
            )
        console.say("", f"run `{next_command.typed('recover', *args)}` to perform this recovery")
