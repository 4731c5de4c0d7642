"""``requorum shutdown`` and ``requorum startup``: stop a cluster in order, and start it again."""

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

from requorum.base import errors
from requorum.base.errors import UsageError
from requorum.base.user_input import times_and_names
from requorum.cli import confirm as cli_confirm
from requorum.cli import options

if TYPE_CHECKING:
    from requorum.operations.hosts import HostSelection
    from requorum.plans.choices import Choices

_kubeconfig = click.option(
    "--kubeconfig",
    type=click.Path(exists=True, dir_okay=False, resolve_path=True),
    help="Run kubectl on this machine with this kubeconfig. By default, requorum runs kubectl on a host that "
    "has admin.conf, and falls back to kubectl on this machine.",
)
_take_over = click.option(
    "--take-over",
    is_flag=True,
    help="Take over the lock of another shutdown or startup. Use this only if you are sure that its process has "
    "exited.",
)


@click.command()
@options.cluster_selection
@options.ignored_checks
@options.powered_off
@click.option(
    "--back-by",
    type=times_and_names.parse_date,
    metavar="DATE",
    help="The last day on which you plan to keep the cluster shut down, as YYYY-MM-DD. The shutdown is refused "
    "if an etcd, control plane or kubelet certificate expires before the end of that day. If you also "
    "pass --within, certificates on worker nodes are not checked.",
)
@click.option(
    "--drain",
    is_flag=True,
    help="Evict pods before stopping the cluster. Evicting a pod deletes its emptyDir volumes. Disruption "
    "budgets are respected, and pods without a controller are not evicted.",
)
@options.duration("--drain-timeout", "2m", "The time limit for evicting pods with --drain (default: 2m).")
@_kubeconfig
@click.option(
    "--hold",
    is_flag=True,
    help="Fence etcd, the control plane and its kubelets. They stay stopped, even after a reboot, until you "
    "run `requorum startup`. This option is required if etcd runs as a plain process that a supervisor "
    "would restart.",
)
@click.option(
    "--poweroff",
    is_flag=True,
    help="Power off the hosts afterward: workers, then control plane hosts, then etcd hosts. If this machine is "
    "one of them, it powers off last.",
)
@click.option(
    "--suspend",
    is_flag=True,
    help="Prepare the hosts for hibernation or a VM pause: stop the cluster without cordoning its nodes.",
)
@options.duration(
    "--within",
    None,
    "The time limit for the shutdown, such as 90s or 5m. Useful when running on UPS power. Steps are skipped "
    "to meet the limit, but stopping etcd is never skipped, even if that exceeds the limit. Implies --force "
    "and requires --yes. With this option, requorum ignores SIGHUP and SIGTERM.",
)
@click.option(
    "--force",
    is_flag=True,
    help="Treat failed checks as warnings. If a step fails, stop the services on each host anyway.",
)
@click.option(
    "--dry-run",
    is_flag=True,
    help="Run the checks and print the plan with its commands without changing anything. With -o name, print only "
    "the cluster name.",
)
@_take_over
@cli_confirm.options
@options.output("name")
@options.as_choices
def shutdown(
    where: HostSelection,
    choices: Choices,
    back_by: datetime.date | None,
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
    """Stop Kubernetes and etcd in a safe order, and record the state of the disks.

    After etcd stops, the command reads every db and WAL and writes a shutdown record. `requorum startup` later checks
    the disks against that record. If the cluster is already shut down, the command only applies --poweroff.

    Exits with 0 on success, 3 if etcd is stopped on all reachable hosts but there are warnings, and 7 if etcd may still
    be running.
    """
    from requorum.cli.render import common as render
    from requorum.cli.render import power as render_power
    from requorum.features.power.commands import shutdown as operation
    from requorum.operations import hosts
    from requorum.plans.model import PowerSettings

    day, limit = back_by, math.inf if within is None else within
    if suspend and poweroff:
        raise UsageError(
            "--suspend cannot be combined with --poweroff",
            hint="use --suspend to leave the hosts on, or --poweroff to power them off",
        )
    if within is not None and (where.wait or not (yes or dry_run)):
        raise UsageError(
            "--within requires --yes and cannot be combined with --wait",
            hint="pass `--yes --confirm NAME`, and omit --wait",
        )
    if day and day < datetime.datetime.now().astimezone().date():
        raise UsageError(
            f"--back-by {day} is in the past",
            hint="specify the latest date on which you expect to start the cluster again",
        )
    settings = PowerSettings(
        drain=max(drain_timeout, 1.0) * drain,
        hold=hold,
        poweroff=poweroff,
        suspend=suspend,
        force=force,
        kubeconfig=kubeconfig or "",
    )
    if not dry_run:
        operator = cli_confirm.make_operator(yes, confirm, output)
        code = errors.DONE
        if within is not None:  # the outage may drop the operator's login first
            signal.signal(signal.SIGHUP, signal.SIG_IGN)
            signal.signal(signal.SIGTERM, lambda *_: None)  # child processes would inherit SIG_IGN
        try:
            reports = operation.shut_down(
                where,
                operator,
                settings,
                back_by=day,
                powered_off=choices.powered_off,
                within=limit,
                take_over=take_over,
            )
            code = render_power.report_shutdown(reports, output, options.selection_args(where))
        except errors.RequorumError as err:
            code = err.exit_code
            raise
        finally:
            if code and within is not None:
                _schedule_exit(code)
        return code
    with hosts.open_clusters(where, choices.powered_off) as clusters:
        plans = operation.plan_clusters(
            where, clusters, settings, choices, back_by=day, within=limit, take_over=take_over
        )
    for _, planned in plans:
        if options.is_machine_readable(output):
            render.print_data(planned.plan, output, [planned.plan.cluster])
        else:
            render_power.print_plan(planned.plan, commands=True)
    return errors.DONE_WITH_WARNINGS if any(planned.plan.warnings for _, planned in plans) else errors.DONE


@click.command()
@options.cluster_selection
@options.ignored_checks
@options.powered_off
@click.option(
    "--wake",
    default="",
    metavar="COMMAND",
    help="A local command that powers on a host. It may contain the placeholders {host} and {address}. The "
    "command runs for each unresponsive host before you are asked to confirm anything. No shell is used. "
    "This option changes the default of --wait to 10m.",
)
@options.duration(
    "--ready-timeout",
    "3m",
    "How long to wait for the nodes to become ready (default: 3m). The same limit applies separately to their pods.",
)
@_kubeconfig
@click.option(
    "--force",
    is_flag=True,
    help="Ignore clock errors, and do not compare the disks with the shutdown record. The verdict must still "
    "be 'start as is'.",
)
@_take_over
@cli_confirm.options
@options.output("name")
@options.as_choices
def startup(
    where: HostSelection,
    choices: Choices,
    wake: str,
    ready_timeout: float,
    kubeconfig: str | None,
    force: bool,
    take_over: bool,
    yes: bool,
    confirm: str,
    output: str,
) -> int:
    """Check the hosts and disks, then start etcd and Kubernetes.

    The command checks clocks, TLS certificates, addresses and disks. It then starts and verifies etcd, starts
    Kubernetes, and uncordons the nodes that the shutdown cordoned. If the cluster is already running, it is only
    verified and uncordoned.

    You can also use this command after an interrupted shutdown. After a power failure, it offers to start the members
    as is if their disks allow it. It never rebuilds the cluster.
    """
    from requorum.operations import hosts

    with contextlib.ExitStack() as stack:
        clusters = [] if wake or where.wait else stack.enter_context(hosts.open_clusters(where, choices.powered_off))
        for access in clusters[:1]:
            access.connections.start_logins(exclude=choices.powered_off)  # connect while the remaining modules load
        from requorum.cli.render import power as render_power
        from requorum.features.power.commands import startup as operation
        from requorum.plans.model import PowerSettings

        settings = PowerSettings(force=force, kubeconfig=kubeconfig or "", ready_seconds=ready_timeout)
        operator = cli_confirm.make_operator(yes, confirm, output)
        try:
            reports = operation.start_up(
                where,
                operator,
                settings,
                wake=wake,
                powered_off=choices.powered_off,
                take_over=take_over,
                opened=clusters,
            )
            return max([render_power.report_startup(report, output) for report in reports])
        except operation.NotStarted as err:
            host_args = options.selection_args(replace(where, cluster=err.called))
            render_power.print_refused_startup(err.judged, output, host_args, choices)
            raise


def _schedule_exit(code: int) -> None:
    """Force the process to exit in 3 seconds. Python would otherwise wait for threads blocked on a hung host."""
    sys.stdout.flush()
    timer = threading.Timer(3, os._exit, [code])
    timer.daemon = True
    timer.start()
