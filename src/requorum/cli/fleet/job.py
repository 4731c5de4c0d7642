"""``requorum fleet job``, the hidden command that a fleet's pods run."""

import signal
from pathlib import Path
from typing import Any

import click

from requorum.cli import options
from requorum.cli.backup import options as backup_options


@click.command(hidden=True)
@click.argument("operation", type=click.Choice(["check", "survey", "backup", "plan", "recover", "archive"]))
@click.option("--fleet-name", required=True, metavar="NAME", help="The name of the fleet.")
@click.option("--namespace", required=True, metavar="NAME", help="The namespace of the fleet's records.")
@click.option("--name", required=True, metavar="NAME", help="The cluster's name in the fleet.")
@click.option("--select", default="", metavar="NAME", help="The cluster's name in the inventory.")
@click.option("--management", is_flag=True, help="The cluster is the one that runs this pod.")
@click.option("--batch", required=True, envvar="REQUORUM_JOB_NAME", metavar="ID", help="The ID of the fleet command.")
@click.option("--timeout", default=0.0, metavar="SECONDS", help="The time limit, or 0 for none.")
@click.option("--wait", default=0.0, metavar="SECONDS", help="How long to wait for hosts that are booting.")
@click.option("--digest", default="", metavar="DIGEST", help="The digest of the approved plan.")
@click.option("--approved-by", default="", metavar="USER", help="Who approved the plan.")
@click.option("--approved-at", default="", metavar="TIME", help="When the plan was approved.")
@click.option("--replan", is_flag=True, help="Use the following options, instead of those of the saved plan.")
@click.option("--follow", is_flag=True, help="Keep shipping the WAL archive.")
@backup_options.choices
@options.snapshots
@options.seen_revision
@options.drop_leased_keys
@options.verify
@options.source
@options.powered_off
@options.without()
def job(
    fleet_name: str,
    namespace: str,
    name: str,
    select: str,
    management: bool,
    digest: str,
    approved_by: str,
    approved_at: str,
    replan: bool,
    follow: bool,
    **fields: Any,
) -> int:
    """Run one task of a fleet in a pod."""
    received: list[int] = []  # an Event has a lock, on which a second signal could deadlock
    # As process 1, the command would ignore SIGTERM without a handler. A recovery first reaches a safe point.
    recovering = fields["operation"] == "recover"
    signal.signal(
        signal.SIGTERM, (lambda number, _: received.append(number)) if recovering else signal.default_int_handler
    )

    from requorum.cli.fleet import output
    from requorum.cli.terminal import console
    from requorum.features.fleet.engine import Task
    from requorum.features.fleet.jobs import pod, protocol
    from requorum.features.fleet.model import Cluster
    from requorum.features.fleet.reports import Approval
    from requorum.plans.choices import Choices

    approval = Approval(digest=digest, by=approved_by, at=approved_at) if digest else None
    cluster = Cluster(name=name, inventory=Path(), select=select, management=management)
    names = ("source", "powered_off", "without", "snapshots", "seen_revision", "drop_leased_keys")
    choices = Choices(**{key: fields.pop(key) for key in names})
    backup = backup_options.pop_choices(fields)
    task = Task(cluster=cluster, approval=approval, choices=choices if replan else None, backup=backup, **fields)
    if follow:
        for result in pod.follow(fleet_name, namespace, task, console.print_lines):
            output.print_result(result)
        return protocol.EXIT_RETRY
    result = pod.run(
        fleet_name, namespace, task, lambda text: console.print_lines(text, err=True), lambda: bool(received)
    )
    output.print_result(result)
    return pod.exit_code(result)
