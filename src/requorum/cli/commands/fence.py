"""``requorum fence``: stop the bleeding, think later. Nothing can start etcd, or what writes to it, until it is lifted."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from requorum import errors
from requorum.cli import confirm as cli_confirm
from requorum.cli import options
from requorum.errors import RequorumError, UsageError

if TYPE_CHECKING:
    from requorum.operations.hosts import HostSelection
    from requorum.reports.runs import FenceRow


@click.command()
@options.where
@click.option("--lift", is_flag=True, help="Remove the fences of `requorum fence`, and of finished runs.")
@click.option(
    "--run", default="", metavar="RUN", help="With --lift: release only this run, even if no member knows it."
)
@options.powered_off
@cli_confirm.options
@options.output()
def fence(
    where: HostSelection, lift: bool, run: str, powered_off: tuple[str, ...], yes: bool, confirm: str, output: str
) -> int:
    """Stop etcd and everything that writes to it on every host, and keep it stopped, even after a reboot.

    For a disaster that is still going on: something restarts a broken etcd, or an API server writes to the wrong one.
    `requorum recover` takes over these fences. --lift removes them and starts what systemd or
    kubelet ran before.
    """
    from requorum.cli.render import common as render
    from requorum.cli.terminal import console
    from requorum.operations import fence as operation
    from requorum.operations import hosts

    if run and not lift:
        raise UsageError("--run needs --lift")
    with hosts.opened(where, powered_off) as world:
        if lift:
            done = operation.lift(world, powered_off=powered_off, run=run, options=options.again(where, powered_off))
        else:
            done = operation.fence(world, cli_confirm.operator(yes, confirm, output), powered_off=powered_off)
    if options.for_programs(output):
        render.data(done, output)
    else:
        console.say(*(f"{row.host}: {_outcome(row)}: {row.what}" for row in done.hosts))
        for row in (row for row in done.hosts if row.command):
            console.say(f"to bring etcd on {row.host} back, run:", f"  {row.command}")
    if done.failed and len(done.failed) == len(done.hosts):
        if kept := [row for row in done.hosts if row.kept_by]:
            changes = [f"released {', '.join(row.released)} on {row.host}" for row in kept if row.released]
            raise RequorumError(
                f"etcd stays fenced on {', '.join(row.host for row in kept)}, and no host was fully released",
                changed="; ".join(changes),
                hint=f"run: {kept[0].command}",
            )
        raise RequorumError("no host could be " + ("released" if lift else "fenced"))
    return errors.DONE_WITH_WARNINGS if done.failed else errors.DONE


def _outcome(row: FenceRow) -> str:
    if row.kept_by:
        return "partial" if row.released else "kept"
    return "ok" if row.ok else "failed"
