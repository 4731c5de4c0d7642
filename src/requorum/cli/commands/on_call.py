"""``requorum on-call``: a guided recovery for first-time users."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING

import click

from requorum.base.errors import Refused
from requorum.cli import options

if TYPE_CHECKING:
    from requorum.operations.hosts import HostSelection


@click.command("on-call")
@options.cluster_selection
@options.ignored_checks
@options.stores
def on_call(where: HostSelection) -> int:
    """Walk through a recovery, one question at a time. Requires a terminal.

    The guide surveys the cluster, proposes the next step, takes it, and looks again, until the cluster serves with all
    its members. It shows each command before running it. For a fix by hand, it prints the command and waits. Nothing
    is changed until you confirm, and pressing Enter always selects the safe default.
    """
    from requorum.cli.guide import loop
    from requorum.hosts.connection import keeping_helpers

    if not sys.stdin.isatty():
        raise Refused(
            "on-call is interactive, but stdin is not a terminal",
            code="no-terminal",
            hint="run `requorum survey` to see the recommended command",
        )
    with keeping_helpers():
        return loop.guide(where)
