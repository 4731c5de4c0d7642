"""``requorum harden``: prevent a member with an empty data dir from bootstrapping a new cluster."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from requorum.base import errors
from requorum.cli import confirm as cli_confirm
from requorum.cli import options

if TYPE_CHECKING:
    from requorum.operations.hosts import HostSelection


@click.command()
@options.cluster_selection
@click.option(
    "--restart",
    is_flag=True,
    help="Also change members that run as static pods, one at a time. This makes kubelet restart each of them.",
)
@cli_confirm.options
def harden(where: HostSelection, restart: bool, yes: bool, confirm: str) -> int:
    """Set initial-cluster-state to "existing" on every member, one at a time.

    This prevents a member from bootstrapping an empty cluster if its data dir is ever wiped or not mounted. All members
    must be serving. Members that run as systemd units, containers or plain processes are not restarted. Static pods are
    skipped unless you pass --restart.

    If an earlier release left the drop-in 80-requorum.conf, its settings are moved into the unit and it is removed.

    Exits with 3 if static pods were skipped.
    """
    from requorum.cli.terminal import console
    from requorum.operations import harden as operation
    from requorum.operations import hosts

    outcomes = []
    with hosts.open_cluster(where) as access:
        for row in operation.harden(access, cli_confirm.make_operator(yes, confirm), restart=restart):
            console.console().print(f"{row.host}: {row.what}")
            outcomes.append(row.ok)
    if not outcomes:
        console.print_lines("nothing to do: initial-cluster-state is already 'existing' on every member")
    return errors.DONE if all(outcomes) else errors.DONE_WITH_WARNINGS
