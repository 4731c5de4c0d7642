"""``requorum harden``: the mend for a warning of ``requorum check``."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from requorum import errors
from requorum.cli import confirm as cli_confirm
from requorum.cli import options

if TYPE_CHECKING:
    from requorum.operations.hosts import HostSelection


@click.command()
@options.where
@click.option("--restart", is_flag=True, help="Change static pods too: kubelet restarts them, one at a time.")
@cli_confirm.options
def harden(where: HostSelection, restart: bool, yes: bool, confirm: str) -> int:
    """Set initial-cluster-state to existing on every member of a healthy cluster, one after the other.

    A member whose data dir is ever wiped, or not mounted, then cannot found an empty cluster. Units, containers and plain
    processes need no restart for that. Exits with 3 if static pods were left as they are.
    """
    from requorum.cli.terminal import console
    from requorum.operations import harden as operation
    from requorum.operations import hosts

    done = []
    with hosts.opened(where) as world:
        for row in operation.harden(world, cli_confirm.operator(yes, confirm), restart=restart):
            console.console().print(f"{row.host}: {row.what}")
            done.append(row.ok)
    if not done:
        console.say("nothing to do: initial-cluster-state is existing on every member")
    return errors.DONE if all(done) else errors.DONE_WITH_WARNINGS
