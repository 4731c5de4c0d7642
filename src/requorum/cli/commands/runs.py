"""``requorum runs`` and ``requorum cleanup``: what was done on this machine, and the end of what was kept of it."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

import click

from requorum import errors
from requorum.cli import completion, options
from requorum.cli import confirm as cli_confirm
from requorum.errors import UsageError

if TYPE_CHECKING:
    from requorum.operations.hosts import HostSelection


@click.command()
@click.argument("run", default="", shell_complete=completion.runs)
@options.where
@options.output("name")
def runs(run: str, where: HostSelection, output: str) -> None:
    """List every run of this machine, oldest first, or show the whole record of one; with an inventory, also those on the hosts.

    A record stays for good: `requorum cleanup RUN` only frees the disks.
    """
    from requorum.cli.render import common as render
    from requorum.cli.render import runs as render_runs
    from requorum.operations import runs as operation

    known = operation.known(where)
    if run:
        known = replace(
            known,
            runs=tuple(row for row in known.runs if row.run == run),
            on_hosts=tuple(row for row in known.on_hosts if row.run == run),
        )
        if not known.runs and not known.on_hosts:
            raise UsageError(f"there is no record of a run {run} here", hint="requorum runs lists them")
    if options.for_programs(output):
        names = [*(row.run for row in known.runs), *(row.run for row in known.on_hosts)]
        render.data(known, output, [*dict.fromkeys(names)])
        return
    if known.on_hosts and not where.hosts and not (where.inventory_path and where.typed):
        where = replace(where, inventory_path=where.inventory().path, typed=True)  # the printed commands name it
    render_runs.runs(known, whole=bool(run) or output == "wide", again=options.again(where))


@click.command()
@click.argument("run", default="", shell_complete=completion.runs)
@options.where
@options.without
@click.option("--all", "every", is_flag=True, help="Clean up every run of the cluster, on its hosts or this machine.")
@options.age("--older-than", "Like --all, for runs this old (12h, 30d, 2w).")
@click.option("--delete-newer-data", is_flag=True, help="Also delete data that the cluster lacks, or may lack.")
@click.option("--take-over", is_flag=True, help="Remove a superseded run's lock whose holder is certainly gone.")
@cli_confirm.options
@options.output()
def cleanup(
    run: str,
    where: HostSelection,
    without: tuple[str, ...],
    every: bool,
    older_than: float | None,
    delete_newer_data: bool,
    take_over: bool,
    yes: bool,
    confirm: str,
    output: str,
) -> int:
    """Delete the old data and snapshots that a finished or rolled back run kept. This cannot be undone.

    Data that the cluster may lack is named, and stays unless you add --delete-newer-data. Files in the old data dirs that neither
    etcd nor requorum made are kept, and listed. With --all or --older-than, exits with 3 if a run had to be skipped.
    """
    if bool(run) == (every or older_than is not None):
        raise UsageError("name either one run, or --all or --older-than", hint="requorum runs lists the runs")
    from requorum.cli.render import common as render
    from requorum.cli.render import runs as render_records
    from requorum.operations import cleanup as operation

    operator, again = cli_confirm.operator(yes, confirm), options.again(where)
    if run:
        cleaned = operation.clean_up(
            run, where, operator, without=without, delete_newer_data=delete_newer_data, take_over=take_over
        )
        if options.for_programs(output):
            render.data(cleaned, output)
        else:
            render_records.cleaned(cleaned, again)
        return errors.DONE
    report = operation.clean_up_all(
        where,
        operator,
        older_than=older_than or 0.0,
        without=without,
        delete_newer_data=delete_newer_data,
        take_over=take_over,
    )
    if options.for_programs(output):
        render.data(report, output)
    else:
        render_records.cleanup(report, again)
    return errors.DONE_WITH_WARNINGS if report.skipped else errors.DONE
