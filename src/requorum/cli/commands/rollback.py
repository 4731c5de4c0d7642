"""``requorum rollback``: restore the data and configuration from before a run."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

import click

from requorum.base import errors
from requorum.base.shell import shellwords
from requorum.cli import confirm as cli_confirm
from requorum.cli import options

if TYPE_CHECKING:
    from requorum.operations.hosts import HostSelection
    from requorum.plans.choices import Choices


@click.command()
@options.run
@options.cluster_selection
@options.without("Skip a host without contacting it. Rerun the command later to finish the rollback on that host.")
@cli_confirm.options
@click.option(
    "--discard-writes",
    type=int,
    default=0,
    metavar="N",
    help="With --yes, allow the rollback to set aside up to N writes that the cluster accepted after the "
    "recovery (default: 0). If there are more, the rollback is refused with exit code 4.",
)
@click.option(
    "--take-over",
    is_flag=True,
    help="Take over the run's lock. Use this only if you are sure that the process holding it has exited.",
)
@click.option(
    "--dry-run",
    is_flag=True,
    help="Show what would be stopped, moved and restored, and how many writes would be set aside, without changing "
    "anything. If the rollback would be refused, show why. Not available for a shutdown.",
)
@click.option(
    "--undo",
    is_flag=True,
    help="Undo the rollback of RUN. This recovers the cluster from the data that the rollback set aside. If "
    "the cluster is serving, run `requorum fence` first. Any writes that the cluster accepted after the "
    "rollback are set aside, not merged into the recovered data.",
)
@options.powered_off
@options.output()
@options.as_choices
def rollback(
    run: str,
    where: HostSelection,
    choices: Choices,
    yes: bool,
    confirm: str,
    discard_writes: int,
    take_over: bool,
    dry_run: bool,
    undo: bool,
    output: str,
) -> int:
    """Restore the data and configuration from before RUN.

    The command stops the services that the run started, and sets the current data aside, including any writes accepted
    since the run. It then restores the old data and configuration, and starts the services that were running before.
    Rolling back a shutdown starts the cluster again.

    Each host is rolled back independently. A host that is unreachable or not writable is skipped and listed (exit code
    3). Rerun the command to finish those hosts, or to continue an interrupted rollback.

    Runs must be rolled back newest first. A member replacement cannot be rolled back once the new member is a voter.
    The --powered-off option applies only with --undo.
    """
    if undo and (dry_run or choices.without or discard_writes or take_over):
        raise errors.UsageError(
            "--undo cannot be combined with --dry-run, --without, --discard-writes or --take-over",
            hint="if you are sure that a host is off, pass `--powered-off HOST`",
        )
    if choices.powered_off and not undo:
        raise errors.UsageError("--powered-off requires --undo", hint="use `--without HOST` to skip a host")
    from requorum.cli.render import common as render
    from requorum.cli.render import power as render_power
    from requorum.cli.render import recovery as render_recovery
    from requorum.cli.render import runs
    from requorum.cli.terminal import console
    from requorum.deployments.run_names import SHUTDOWN
    from requorum.features.power.commands import startup
    from requorum.operations import rollback as operation
    from requorum.operations.support.run_hosts import has_inventory
    from requorum.operations.undo import recover_set_aside

    operator, host_args = cli_confirm.make_operator(yes, confirm, output), options.selection_args(where)
    if undo:
        return render_recovery.report_recovery(
            recover_set_aside(run, where, operator, choices, again=host_args), output
        )
    if dry_run:
        limit = discard_writes if yes else None
        preview = operation.dry_run(run, where, discard_writes=limit, take_over=take_over, without=choices.without)
        if options.is_machine_readable(output):
            render.print_data(preview, output)
        else:
            runs.print_rollback_preview(preview)
        if preview.refusal is not None:
            raise preview.refusal.error()
        return errors.DONE
    if run.endswith(SHUTDOWN):
        return render_power.report_startup(
            startup.start_up_after(run, where, operator, take_over=take_over, without=choices.without), output
        )
    report = operation.roll_back(
        run, where, operator, discard_writes=discard_writes, take_over=take_over, without=choices.without
    )
    if report.bring_back and host_args:
        report = replace(report, bring_back=f"{report.bring_back} {shellwords.join(host_args)}")
    if report.go_on and host_args:
        report = replace(report, go_on=f"{report.go_on} {shellwords.join(host_args)}")
    if options.is_machine_readable(output):
        render.print_data(report, output)
    else:
        runs.print_rollback(report, host_args)
        if (report.removed or report.left_fenced or report.fenced_by_hand) and not (
            report.left or has_inventory(where)
        ):
            console.print_lines("add the run's `-i FILE` or `--hosts A,B,C` to that command")
    return errors.DONE_WITH_WARNINGS if report.left else errors.DONE
