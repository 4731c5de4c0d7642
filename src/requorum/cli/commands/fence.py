"""``requorum fence``: stop etcd and the services that write to it, and prevent them from starting."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from requorum.base import errors
from requorum.base.errors import RequorumError, UsageError
from requorum.base.messages.hint import Hint
from requorum.cli import confirm as cli_confirm
from requorum.cli import options

if TYPE_CHECKING:
    from requorum.operations.hosts import HostSelection
    from requorum.plans.choices import Choices
    from requorum.reports.runs import FenceRow


@click.command()
@options.cluster_selection
@click.option(
    "--lift",
    is_flag=True,
    help="Lift the fences set by `requorum fence`, and restart the services that systemd or kubelet was "
    "running. Also remove leftover locks and Kubernetes fences from runs that have ended. If one of those "
    "runs fenced etcd, that fence stays in place.",
)
@click.option(
    "--run",
    default="",
    metavar="RUN",
    help="With --lift, act only on this run: release its lock, lift its fences on kubelet and the control "
    "plane, and unpin its container images. Works even if no member has a record of the run. Refused if "
    "the run is unfinished or belongs to another cluster in the inventory.",
)
@options.powered_off
@cli_confirm.options
@options.output()
@options.as_choices
def fence(where: HostSelection, lift: bool, run: str, choices: Choices, yes: bool, confirm: str, output: str) -> int:
    """Stop etcd, kubelet and the Kubernetes control plane on the cluster's hosts, and keep them stopped across reboots.

    Use this command to prevent further damage, for example if a broken etcd keeps restarting or an API server writes to
    the wrong etcd. A later `requorum recover` takes over the fences. The command asks for confirmation only if a member
    responds and has a leader. It refuses to stop an etcd whose open files were deleted or moved.

    Exits with 3 if the command succeeds on only some hosts, and with 1 if it succeeds on none.
    """
    from requorum.cli.render import common as render
    from requorum.cli.terminal import shown
    from requorum.operations import fence as operation
    from requorum.operations import hosts

    if run and not lift:
        raise UsageError("--run requires --lift")
    with hosts.open_cluster(where, choices.powered_off) as access:
        if lift:
            report = operation.lift_fences(access, choices, run=run, options=options.selection_args(where, choices))
        else:
            report = operation.fence(
                access, cli_confirm.make_operator(yes, confirm, output), powered_off=choices.powered_off
            )
    if options.is_machine_readable(output):
        render.print_data(report, output)
    else:
        _print_hosts(report.hosts, brief=shown.is_guided() and not lift)
    if report.failed and len(report.failed) == len(report.hosts):
        if kept := [row for row in report.hosts if row.kept_by]:
            changes = [f"released {', '.join(row.released)} on {row.host}" for row in kept if row.released]
            raise RequorumError(
                f"no host was fully unfenced; etcd stays fenced on {', '.join(row.host for row in kept)}",
                changed="; ".join(changes),
                hint=Hint("run ", *kept[0].advice.commands, " to return the member to service"),
            )
        raise RequorumError("the fences could not be lifted on any host" if lift else "no host could be fenced")
    return errors.DONE_WITH_WARNINGS if report.failed else errors.DONE


def _print_hosts(rows: tuple[FenceRow, ...], *, brief: bool) -> None:
    """Print each host's result. With ``brief``, the hosts that were fenced share one line."""
    from requorum.cli.terminal import console

    fenced = [row.host for row in rows if brief and row.ok]
    for row in rows:
        if not (brief and row.ok):
            console.print_lines(f"{row.host}: {_outcome(row)}: {row.what}")
    if fenced:
        console.print_lines(f"fenced {', '.join(fenced)}")
    for row in rows:
        if row.command:
            console.print_lines(f"to return etcd on {row.host} to service, run:", f"  {row.command}")


def _outcome(row: FenceRow) -> str:
    if row.kept_by:
        return "partial" if row.released else "kept"
    return "ok" if row.ok else "failed"
