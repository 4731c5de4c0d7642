"""``requorum rollback``: put everything back as it was before a run."""

from __future__ import annotations

import shlex
from typing import TYPE_CHECKING

import click

from requorum import errors
from requorum.cli import consent, options

if TYPE_CHECKING:
    from requorum.operations.hosts import Where
    from requorum.reports.runs import Rollback


@click.command()
@options.run
@options.where
@options.without
@consent.options
@click.option("--discard-writes", type=int, default=0, metavar="N", help="Writes accepted since that may be set aside.")
@click.option("--take-over", is_flag=True, help="Take the lock of a holder that is certainly gone.")
@options.output()
def rollback(
    run: str,
    where: Where,
    without: tuple[str, ...],
    yes: bool,
    confirm: str,
    discard_writes: int,
    take_over: bool,
    output: str,
) -> int:
    """Stop what the run started, set its data aside too, and put the old data and configuration back.

    Each host is taken back by itself. What is gone, or cannot be written to, is passed over and listed: the same command does it
    later. A shutdown is taken back by switching everything on again.
    """
    from requorum.cli import render, render_power
    from requorum.deployments.runnames import SHUTDOWN
    from requorum.operations import rollback as operation
    from requorum.operations import startup

    operator = consent.operator(yes, confirm, output)
    if run.endswith(SHUTDOWN):
        return render_power.startup(
            startup.switch_on_after(run, where, operator, take_over=take_over, without=without), output
        )
    done = operation.roll_back(
        run,
        where,
        operator,
        discard_writes=discard_writes,
        take_over=take_over,
        without=without,
    )
    if options.for_programs(output):
        render.data(done, output)
    else:
        _show(done)
    return errors.DONE_WITH_WARNINGS if done.left else errors.DONE


def _show(done: Rollback) -> None:
    from requorum.cli import screen

    out = screen.console()
    if done.removed and not done.left:
        out.print(f"run {done.run} is rolled back; all files are as they were, but etcd takes no removed member back:")
        out.print(f"  requorum member replace {shlex.quote(done.removed)}   leads to a new one", soft_wrap=True)
        return
    if not done.left:
        out.print(f"run {done.run} is rolled back; everything is as it was, and what ran before runs again")
        return
    out.print(f"run {done.run} is rolled back but for:")
    for part in done.left:
        out.print(f"  {part.host}: {part.why}", soft_wrap=True)
    out.print(f"there the same command does it later: requorum rollback {done.run}", soft_wrap=True)
