"""``requorum survey``: look at every disk, change nothing, say what is possible."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import click

from requorum.cli import options
from requorum.errors import UsageError

if TYPE_CHECKING:
    from requorum.operations.hosts import HostSelection


@click.command()
@click.argument("dirs", nargs=-1, type=click.Path(path_type=Path))
@options.where
@options.snapshots
@options.powered_off
@options.seen_revision
@click.option(
    "--wal-dir", "wal_dirs", multiple=True, type=click.Path(path_type=Path), help="The WAL dir of the n-th DIR."
)
@click.option("--from", "saved", type=click.Path(path_type=Path), help="Judge a survey saved with -o json.")
@click.option("--verify", is_flag=True, help="Read every file in full: hashes, records, checksums.")
@options.explain
@options.output("name")
def survey(
    dirs: tuple[Path, ...],
    where: HostSelection,
    snapshots: tuple[str, ...],
    powered_off: tuple[str, ...],
    seen_revision: int,
    wal_dirs: tuple[Path, ...],
    saved: Path | None,
    verify: bool,
    explain: bool,
    output: str,
) -> None:
    """Show what every member's disk holds, what the cluster can be rebuilt from, and what each choice would lose.

    Give an inventory, or data dirs as copied from the hosts (DIRS). Only reads, and takes no lock.
    """
    from requorum.cli import next_command
    from requorum.cli.render import common as render
    from requorum.cli.render import status as render_status
    from requorum.cli.terminal import console
    from requorum.operations import hosts
    from requorum.operations import survey as operation
    from requorum.operations.blockers import Blockers

    leads_on = needs = ""
    more = options.sources_again(snapshots=snapshots, seen_revision=seen_revision)
    if saved:
        judged = operation.judged(operation.load(saved), seen_revision)
    elif dirs:
        if where.hosts or (where.inventory_path and where.typed):
            raise UsageError("give data dirs or an inventory, not both")
        judged = operation.judged(operation.survey_dirs(dirs, snapshots, wal_dirs, in_full=verify), seen_revision)
        if judged.verdict.kind == "rebuild":
            more += [word for path in wal_dirs for word in ("--wal-dir", str(path))]
            leads_on = next_command.typed("rebuild", *map(str, dirs), *options.again(where), *more, "-o", "rebuilt.db")
        elif judged.verdict.start:
            leads_on = "requorum recover --hosts A,B,C   # where these dirs come from"
    else:
        with hosts.opened(where, powered_off) as world:
            judged = operation.judged(
                operation.survey_hosts(world, snapshots, powered_off, in_full=verify), seen_revision
            )
            unfinished = [
                item for item in Blockers(world, judged, options.again(where)).items() if item.kind == "unfinished-run"
            ]
        for item in unfinished:
            console.console(err=options.for_programs(output)).print(f"unfinished: {render_status.unfinished(item)}")
        next_command.remember(judged.survey, judged.verdict)
        if not options.for_programs(output):
            from requorum.operations import plan

            if unfinished:
                leads_on = unfinished[-1].command
            else:
                needs = plan.obstacle(world, judged, powered_off)
                leads_on = next_command.on_hosts(judged.survey, judged.verdict, options.again(where, powered_off), more)
    if options.for_programs(output):
        render.data(judged, output, [source.id for source in judged.verdict.sources])
    else:
        wide = output == "wide"
        render.survey_and_verdict(
            judged.survey, judged.verdict, wide=wide, explain=explain or wide, following=leads_on, needs=needs
        )
