"""``requorum member``: replace a broken member of a cluster that has quorum, or join a blank host to it."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from requorum.base import errors
from requorum.base.messages.suggestion import suggest
from requorum.cli import completion, options
from requorum.cli import confirm as cli_confirm
from requorum.cli.terminal import current_call

if TYPE_CHECKING:
    from requorum.operations.hosts import HostSelection
    from requorum.plans.choices import Choices


@click.group()
def member() -> None:
    """Manage a member of a running cluster."""


@member.command("replace")
@click.argument("name", shell_complete=completion.members)
@options.cluster_selection
@options.ignored_checks
@click.option(
    "--with",
    "on",
    default="",
    metavar="HOST",
    shell_complete=completion.hosts,
    help="Create the new member on this etcd host from the inventory instead of on the old member's host.",
)
@options.powered_off
@click.option("--dry-run", is_flag=True, help="Print the plan, including all its commands, but do not change anything.")
@cli_confirm.options
@options.output("name")
@options.as_choices
def replace_member(
    name: str,
    where: HostSelection,
    on: str,
    choices: Choices,
    dry_run: bool,
    yes: bool,
    confirm: str,
    output: str,
) -> int:
    """Replace a broken member while the other members have quorum.

    NAME is the member's name, host or hexadecimal ID. The command saves a snapshot, fences and removes the member, and
    sets its data aside. It then adds an empty learner, waits for it to catch up from the leader, promotes it, and
    compares its data with the other members'. The replacement cannot be rolled back once the new member is a voter.

    A member that is still serving can be replaced if its WAL is too damaged for a restart. Otherwise, a CORRUPT alarm
    must be active and the member's hash must differ from the majority's.

    The command refuses to run if the cluster would lose quorum, has another learner, or lacks writes that are on the
    member's disk.

    If the host is declared powered off, the command removes the member without replacing it, and exits with 3. It
    does the same if the host has no etcd and its installer adds the member itself. It then prints how to add a host.
    """
    from requorum.cli.render import common as render
    from requorum.cli.render import recovery as render_recovery
    from requorum.operations import hosts
    from requorum.operations import replace as operation

    operator = cli_confirm.make_operator(yes, confirm, output)
    with hosts.open_cluster(where, choices.powered_off) as access:
        if not dry_run:
            return render_recovery.report_recovery(
                operation.replace(access, name, operator, on=on, powered_off=choices.powered_off), output
            )
        planned = operation.preview(access, name, choices, on=on)
    if options.is_machine_readable(output):
        render.print_plan_data(planned.plan, output, suggest(*current_call.again(without=["--dry-run"])))
    else:
        render_recovery.print_plan(planned, wide=output == "wide", commands=True)
    return errors.DONE


@member.command("join")
@click.argument("host", shell_complete=completion.hosts)
@options.cluster_selection
@click.option(
    "--dry-run", is_flag=True, help="Check the host and print what would be done, but do not change anything."
)
@cli_confirm.options
@options.output()
def join_member(host: str, where: HostSelection, dry_run: bool, yes: bool, confirm: str, output: str) -> int:
    """Join a reinstalled or new host to a serving kubeadm cluster.

    HOST needs kubeadm, kubelet and a running container runtime, and must have no etcd. Remove its old member first with
    `requorum member replace`. All other members must be serving.

    The command moves kubeadm's old files on HOST aside, deletes its old Node object, and runs `kubeadm join` with a
    token that it revokes afterward. It then compares the new member's data with the other members', and waits for the
    API server. If the join fails, fix the cause and rerun the command.

    For other installers, the command prints their steps and exits with 4. It exits with 3 if the member votes, but the
    host's control plane is not ready.
    """
    from requorum.cli.render import common as render
    from requorum.cli.render import join as render_join
    from requorum.operations import hosts
    from requorum.operations import join as operation

    operator = cli_confirm.make_operator(yes, confirm)
    with hosts.open_cluster(where) as access:
        if options.is_machine_readable(output):
            report = operation.join(access, host, operator, dry_run=dry_run)
            render.print_data(report, output)
        else:
            report = operation.join(access, host, operator, dry_run=dry_run, tell=render_join.print_progress)
            render_join.print_join(report, wide=output == "wide")
    return errors.DONE_WITH_WARNINGS if report.warnings else errors.DONE
