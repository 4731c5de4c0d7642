"""``requorum recover`` and ``requorum resume``: carry a plan out, or go on with one that was begun."""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import TYPE_CHECKING

import click

from requorum.cli import confirm as cli_confirm
from requorum.cli import options
from requorum.errors import UsageError

if TYPE_CHECKING:
    from requorum.operations.hosts import HostSelection


@click.command()
@options.where
@options.snapshots
@click.option("--plan", "plan_path", type=click.Path(path_type=Path), help="Carry out this saved plan.")
@options.source
@options.powered_off
@options.without
@options.seen_revision
@options.explain
@cli_confirm.options
@options.output("name")
def recover(
    where: HostSelection,
    snapshots: tuple[str, ...],
    plan_path: Path | None,
    source: str,
    powered_off: tuple[str, ...],
    without: tuple[str, ...],
    seen_revision: int,
    explain: bool,
    yes: bool,
    confirm: str,
    output: str,
) -> int:
    """Survey, decide, plan, and carry the plan out. No data is moved until everything is checked and you agree.

    It asks twice. First whether to stop etcd and everything that writes to it. Then it builds and proves the source, and restores
    it on every host beside the old data. Only when you type the cluster's name are old and new data swapped. `requorum plan`
    prints all steps.
    """
    from requorum.operations import hosts

    if plan_path is not None and (snapshots or source or powered_off or without or seen_revision):
        raise UsageError("--plan already says what to recover from, who takes part, and what was served")
    if where.cluster == hosts.ALL and (snapshots or source or seen_revision):
        raise UsageError("--cluster all takes no source, no snapshot and no revision: each is one cluster's")
    with contextlib.ExitStack() as stack:
        worlds = [] if plan_path else stack.enter_context(hosts.opened_each(where, powered_off))
        for world in worlds[:1]:
            world.connections.begin(but=powered_off)  # logging in takes about as long as loading the rest
        from requorum.cli.render import recovery as render_run
        from requorum.cli.terminal import console as terminal_console
        from requorum.operations import multi_cluster, plan, replace
        from requorum.operations import recover as operation

        operator = cli_confirm.operator(yes, confirm, output, explain=explain)
        if plan_path is not None:
            return render_run.recovery(operation.recover_saved(plan.load(plan_path), where, operator), output)
        if where.cluster == hosts.ALL:
            done = multi_cluster.recover_all(
                worlds, operator, powered_off=powered_off, without=without, tell=where.tell
            )
            return max([render_run.recovery(recovery, output) for recovery in done])
        (world,) = worlds
        recovery = operation.recover(
            world,
            operator,
            snapshots=snapshots,
            source=source,
            powered_off=powered_off,
            without=without,
            seen_revision=seen_revision,
        )
        code = render_run.recovery(recovery, output)
        for left in recovery.left_fenced if not yes else ():
            if click.confirm("\n" + terminal_console.printable(f"Replace {left.member} now ({left.why})?"), err=True):
                code = render_run.recovery(replace.replace(world, left.member, operator), output) or code
    return code


@click.command()
@options.run
@options.where
@options.without
@click.option("--take-over", is_flag=True, help="Take the lock of a holder that is certainly gone.")
@click.option("--runbook", is_flag=True, help="Only print what is left, as commands to type by hand.")
@cli_confirm.options
@options.output("name")
def resume(
    run: str,
    where: HostSelection,
    without: tuple[str, ...],
    take_over: bool,
    runbook: bool,
    yes: bool,
    confirm: str,
    output: str,
) -> int:
    """Continue an interrupted run from its journal: the one on this machine or, with -i, the one on its hosts."""
    from requorum.cli.render import power as render_power
    from requorum.cli.render import recovery as render_recovery
    from requorum.cli.terminal import console
    from requorum.deployments.run_names import SHUTDOWN, STARTUP
    from requorum.operations import recover as operation
    from requorum.operations import shutdown, startup

    if runbook:
        console.say(*operation.remaining(run, where))
        return 0
    operator = cli_confirm.operator(yes, confirm, output)
    if run.endswith(SHUTDOWN):
        done = shutdown.resume(run, where, operator, take_over=take_over, without=without)
        return render_power.shutdown([done], output, options.again(where))
    if run.endswith(STARTUP):
        return render_power.startup(
            startup.switch_on_after(run, where, operator, take_over=take_over, without=without), output
        )
    return render_recovery.recovery(
        operation.resume(run, where, operator, take_over=take_over, without=without), output
    )
