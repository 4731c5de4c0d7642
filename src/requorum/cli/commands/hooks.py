"""``requorum hooks``: run the after-recovery hooks of a finished run."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from requorum.base import errors
from requorum.cli import confirm, options

if TYPE_CHECKING:
    from requorum.operations.hosts import HostSelection


@click.command()
@options.run
@options.cluster_selection
@click.option("--all", "repeat", is_flag=True, help="Also run the hooks that have already succeeded.")
@options.duration(
    "--ready-timeout", "30s", "How long to wait for a Kubernetes API server to become ready (default: 30s)."
)
@options.output()
def hooks(run: str, where: HostSelection, repeat: bool, ready_timeout: float, output: str) -> int:
    """Run the inventory's after_recovery hooks for RUN, a finished recovery or startup.

    The hooks run in order, starting with the first one that this machine has not recorded as successful. The command
    does not ask for confirmation. Exits with 3 if a hook fails or cannot run.
    """
    from requorum.cli.render import common as render
    from requorum.cli.terminal import console
    from requorum.operations import hooks as operation

    operator = confirm.make_operator(False, "", output)
    report = operation.run_hooks(run, where, operator, repeat=repeat, ready_seconds=ready_timeout)
    if options.is_machine_readable(output):
        render.print_data(report, output)
    else:
        table = render.new_table("hook", "host", "result")
        for hook in report.hooks:
            table.add_row(hook.name, hook.host, hook.state.replace("-", " "))
        console.console().print(table)
        for warning in report.warnings:
            console.print_lines(f"warning: {warning}")
    return errors.DONE_WITH_WARNINGS if report.warnings else errors.DONE
