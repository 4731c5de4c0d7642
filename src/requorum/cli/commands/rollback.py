"""``requorum rollback``: put everything back as it was before a run."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

import click

from requorum import errors, shellwords
from requorum.cli import confirm as cli_confirm
from requorum.cli import options

if TYPE_CHECKING:
    from requorum.operations.hosts import HostSelection


@click.command()
@options.run
@options.where
@options.without
@cli_confirm.options
@click.option("--discard-writes", type=int, default=0, metavar="N", help="Writes accepted since that may be set aside.")
@click.option("--take-over", is_flag=True, help="Take the lock of a holder that is certainly gone.")
@click.option("--dry-run", is_flag=True, help="Only show what would be stopped, moved and restored, or why not.")
@click.option("--undo", is_flag=True, help="Recover from the newer data that this run's rollback set aside.")
@options.powered_off
@options.output()
def rollback(
    run: str,
    where: HostSelection,
    without: tuple[str, ...],
    yes: bool,
    confirm: str,
    discard_writes: int,
    take_over: bool,
    dry_run: bool,
    undo: bool,
    powered_off: tuple[str, ...],
    output: str,
) -> int:
    """Stop what the run started, set its data aside too, and put the old data and configuration back.

    Each host is rolled back by itself. One that is down or cannot be written to is skipped and listed; rerun the command later.
    A shutdown is rolled back by starting everything again.
    """
    if undo and (dry_run or without or discard_writes or take_over):
        raise errors.UsageError(
            "--undo cannot be combined with --dry-run, --without, --discard-writes or --take-over",
            hint="name a host that is certainly off with --powered-off",
        )
    if powered_off and not undo:
        raise errors.UsageError("--powered-off is only for --undo", hint="skip a host with --without")
    from requorum.cli.render import common as render
    from requorum.cli.render import power as render_power
    from requorum.cli.render import recovery as render_recovery
    from requorum.cli.render import rollback as render_rollback
    from requorum.deployments.run_names import SHUTDOWN
    from requorum.operations import rollback as operation
    from requorum.operations import startup
    from requorum.operations.undo import undo_rollback

    operator, again = cli_confirm.operator(yes, confirm, output), options.again(where)
    if undo:
        return render_recovery.recovery(
            undo_rollback(run, where, operator, powered_off=powered_off, again=again), output
        )
    if dry_run:
        limit = discard_writes if yes else None
        preview = operation.dry_run(run, where, discard_writes=limit, take_over=take_over, without=without)
        if options.for_programs(output):
            render.data(preview, output)
        else:
            render_rollback.preview(preview)
        if preview.refusal is not None:
            raise preview.refusal.error()
        return errors.DONE
    if run.endswith(SHUTDOWN):
        return render_power.startup(
            startup.switch_on_after(run, where, operator, take_over=take_over, without=without), output
        )
    done = operation.roll_back(
        run, where, operator, discard_writes=discard_writes, take_over=take_over, without=without
    )
    if done.bring_back and again:
        done = replace(done, bring_back=f"{done.bring_back} {shellwords.join(again)}")
    if done.go_on and again:
        done = replace(done, go_on=f"{done.go_on} {shellwords.join(again)}")
    if options.for_programs(output):
        render.data(done, output)
    else:
        render_rollback.done(done, again)
    return errors.DONE_WITH_WARNINGS if done.left else errors.DONE
