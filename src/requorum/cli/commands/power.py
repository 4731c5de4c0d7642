"""``requorum shutdown`` and ``requorum startup``: the off switch, and the way back."""

from __future__ import annotations

import contextlib
import datetime
import math
import os
import signal
import sys
import threading
from dataclasses import replace
from typing import TYPE_CHECKING

import click

from requorum import errors
from requorum.cli import confirm as cli_confirm
from requorum.cli import options
from requorum.errors import UsageError

if TYPE_CHECKING:
    from requorum.operations.hosts import HostSelection

_kubeconfig = click.option(
    "--kubeconfig",
    type=click.Path(exists=True, dir_okay=False, resolve_path=True),
    help="For the kubectl on this machine (default: a host's kubectl and admin.conf).",
)
_take_over = click.option("--take-over", is_flag=True, help="Take the lock of a holder that is certainly gone.")


@click.command()
@options.where
@options.powered_off
@click.option("--back-by", type=click.DateTime(["%Y-%m-%d"]), metavar="DATE", help="Certificates must last until then.")
@click.option("--drain", is_flag=True, help="Evict the pods first; their emptyDir volumes are deleted.")
@options.duration("--drain-timeout", "2m", "How long the drain may take (default: 2m).")
@_kubeconfig
@click.option("--hold", is_flag=True, help="Keep everything fenced until `requorum startup`, over reboots too.")
@click.option("--poweroff", is_flag=True, help="Then switch the machines off: workers, control plane, etcd.")
@click.option("--suspend", is_flag=True, help="Prepare for hibernation, or for pausing the virtual machines.")
@options.duration("--within", None, "For a UPS: be done in this time. Implies --force; needs --yes.")
@click.option("--force", is_flag=True, help="Go on although checks fail; what is not certain then is listed.")
@click.option("--dry-run", is_flag=True, help="Only check, and print the plan with its commands.")
@_take_over
@cli_confirm.options
@options.output("name")
def shutdown(
    where: HostSelection,
    powered_off: tuple[str, ...],
    back_by: datetime.datetime | None,
    drain: bool,
    drain_timeout: float,
    kubeconfig: str | None,
    hold: bool,
    poweroff: bool,
    suspend: bool,
    within: float | None,
    force: bool,
    dry_run: bool,
    take_over: bool,
    yes: bool,
    confirm: str,
    output: str,
) -> int:
    """Stop Kubernetes and etcd in their order, read every disk, and leave a power-off certificate.

    Exits with 0 if all was done, 3 if etcd is stopped on the hosts that answer but there are warnings, 7 if it may still run.
    """
    from requorum.cli.render import common as render
    from requorum.cli.render import power as render_power
    from requorum.operations import hosts
    from requorum.operations import shutdown as operation
    from requorum.procedures.model import Power

    day, limit = back_by.date() if back_by else None, math.inf if within is None else within
    if suspend and poweroff:
        raise UsageError("--suspend leaves the machines on, --poweroff switches them off", hint="name one of the two")
    if within is not None and (where.wait or not (yes or dry_run)):
        raise UsageError("--within neither asks nor waits", hint="add --yes --confirm NAME, and leave --wait out")
    if day and day < datetime.datetime.now().astimezone().date():
        raise UsageError(f"--back-by {day} is in the past", hint="name the last day on which the cluster may be off")
    wanted = Power(
        drain=max(drain_timeout, 1.0) * drain,
        hold=hold,
        poweroff=poweroff,
        suspend=suspend,
        force=force,
        kubeconfig=kubeconfig or "",
    )
    if not dry_run:
        operator = cli_confirm.operator(yes, confirm, output)
        code = errors.DONE
        if within is not None:  # the operator's own login may be the first thing that the outage takes
            signal.signal(signal.SIGHUP, signal.SIG_IGN)
            signal.signal(signal.SIGTERM, lambda *_: None)  # not ignored: its programs would inherit that
        try:
            done = operation.shut_down(
                where, operator, wanted, back_by=day, powered_off=powered_off, within=limit, take_over=take_over
            )
            code = render_power.shutdown(done, output, options.again(where))
        except errors.RequorumError as err:
            code = err.exit_code
            raise
        finally:
            if code and within is not None:
                _leave_soon(code)
        return code
    with hosts.opened_each(where, powered_off) as worlds:
        every = operation.plan_shutdown(
            where, worlds, wanted, back_by=day, powered_off=powered_off, within=limit, take_over=take_over
        )
    for _, planned in every:
        if options.for_programs(output):
            render.data(planned.plan, output, [planned.plan.cluster])
        else:
            render_power.plan(planned.plan, commands=True)
    return errors.DONE_WITH_WARNINGS if any(planned.plan.warnings for _, planned in every) else errors.DONE


@click.command()
@options.where
@options.powered_off
@click.option("--wake", default="", metavar="COMMAND", help="Switches a host on; {host} and {address} are filled in.")
@options.duration("--ready-timeout", "3m", "How long to wait for the nodes, and then for their pods (default: 3m).")
@_kubeconfig
@click.option("--force", is_flag=True, help="Pass over wrong clocks and the certificate; never over the verdict.")
@_take_over
@cli_confirm.options
@options.output("name")
def startup(
    where: HostSelection,
    powered_off: tuple[str, ...],
    wake: str,
    ready_timeout: float,
    kubeconfig: str | None,
    force: bool,
    take_over: bool,
    yes: bool,
    confirm: str,
    output: str,
) -> int:
    """Judge clocks, certificates, addresses and disks; then start etcd, prove it, bring Kubernetes back, and uncordon.

    It leads on from an interrupted shutdown, too. After a plain power cut it offers a start as is, if the disks allow that.
    """
    from requorum.operations import hosts

    with contextlib.ExitStack() as stack:
        worlds = [] if wake or where.wait else stack.enter_context(hosts.opened_each(where, powered_off))
        for world in worlds[:1]:
            world.connections.begin(but=powered_off)  # logging in takes about as long as loading the rest
        from requorum.cli.render import power as render_power
        from requorum.operations import startup as operation
        from requorum.procedures.model import Power

        wanted = Power(force=force, kubeconfig=kubeconfig or "", ready_seconds=ready_timeout)
        operator = cli_confirm.operator(yes, confirm, output)
        try:
            done = operation.start_up(
                where, operator, wanted, wake=wake, powered_off=powered_off, take_over=take_over, opened=worlds
            )
            return max([render_power.startup(one, output) for one in done])
        except operation.NotStarted as err:
            again = options.again(replace(where, cluster=err.called), powered_off)
            render_power.not_started(err.judged, output, again)
            raise


def _leave_soon(code: int) -> None:
    """At its exit Python waits for every thread, also for one that was given up on a host that hangs."""
    sys.stdout.flush()
    timer = threading.Timer(3, os._exit, [code])
    timer.daemon = True
    timer.start()
