"""``requorum runs`` and ``requorum cleanup``: list runs, and delete their set-aside data and backups."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

import click

from requorum.base import errors
from requorum.base.errors import UsageError
from requorum.cli import completion, options
from requorum.cli import confirm as cli_confirm

if TYPE_CHECKING:
    from requorum.operations.hosts import HostSelection


@click.command()
@click.argument("run", default="", shell_complete=completion.runs)
@options.cluster_selection
@options.output("name")
def runs(run: str, where: HostSelection, output: str) -> None:
    """List the runs recorded on this machine, oldest first.

    With RUN or -o wide, the command shows the full record: operators, times, verdict, predicted loss, outcome and plan
    checksum. With an inventory, it also lists the runs recorded on the hosts.

    The records on this machine are permanent; `requorum cleanup` does not delete them.
    """
    from requorum.cli.render import common as render
    from requorum.cli.render import runs as render_runs
    from requorum.operations import runs as operation

    report = operation.known(where)
    if run:
        report = replace(
            report,
            runs=tuple(row for row in report.runs if row.run == run),
            on_hosts=tuple(row for row in report.on_hosts if row.run == run),
        )
        if not report.runs and not report.on_hosts:
            raise UsageError(f"no record of run {run} was found", hint="run `requorum runs` to list the known runs")
    if options.is_machine_readable(output):
        names = [*(row.run for row in report.runs), *(row.run for row in report.on_hosts)]
        render.print_data(report, output, [*dict.fromkeys(names)])
        return
    if report.on_hosts and not where.names_members and not (where.inventory_path and where.typed):
        where = replace(where, inventory_path=where.inventory().path, typed=True)  # for the suggested commands
    render_runs.print_runs(report, detailed=bool(run) or output == "wide", host_args=options.selection_args(where))


@click.command()
@click.argument("run", default="", shell_complete=completion.runs)
@options.cluster_selection
@options.without("Skip a host and leave its files in place. Rerun the command later to delete them.")
@click.option(
    "--all",
    "every",
    is_flag=True,
    help="Clean up every run of the cluster that is recorded on its hosts or on this machine.",
)
@options.age(
    "--older-than", "Clean up every run of the cluster that has been inactive for at least this long (12h, 30d, 2w)."
)
@click.option(
    "--delete-newer-data",
    is_flag=True,
    help="Delete a run's data even if it contains, or may contain, writes that the cluster lacks.",
)
@click.option(
    "--take-over",
    is_flag=True,
    help="Remove the lock of an unfinished run that a later run has superseded. Use this only if you are sure "
    "that the process that took the lock has exited.",
)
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
    """Permanently delete the files that a finished or rolled-back run left on the hosts.

    The command deletes the run's set-aside data, snapshots, configuration backups and journals. The run can no longer
    be rolled back afterward, but its record stays on this machine. Files that neither etcd nor requorum created are
    listed instead of deleted.

    Cleanup is refused while a member is locked or still fenced by the run. It is also refused if the data may contain
    writes that the cluster lacks, unless you pass --delete-newer-data. With --all or --older-than, such runs are
    skipped and the exit code is 3.
    """
    if bool(run) == (every or older_than is not None):
        raise UsageError(
            "either name one run, or select runs with --all or --older-than",
            hint="run `requorum runs` to list the known runs",
        )
    from requorum.cli.render import common as render
    from requorum.cli.render import runs as render_records
    from requorum.operations import cleanup as operation

    operator, host_args = cli_confirm.make_operator(yes, confirm), options.selection_args(where)
    if run:
        cleaned = operation.clean_up(
            run, where, operator, without=without, delete_newer_data=delete_newer_data, take_over=take_over
        )
        if options.is_machine_readable(output):
            render.print_data(cleaned, output)
        else:
            render_records.print_cleanup(cleaned, host_args)
        return errors.DONE
    report = operation.clean_up_all(
        where,
        operator,
        older_than=older_than or 0.0,
        without=without,
        delete_newer_data=delete_newer_data,
        take_over=take_over,
    )
    if options.is_machine_readable(output):
        render.print_data(report, output)
    else:
        render_records.print_bulk_cleanup(report, host_args)
    return errors.DONE_WITH_WARNINGS if report.skipped else errors.DONE
