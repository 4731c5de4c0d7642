"""``requorum backup schedule``: install, show or remove the timers that take backups."""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from requorum.base import errors
from requorum.cli import completion, options

if TYPE_CHECKING:
    from requorum.features.backups.reports.backup_schedule import BackupSchedule, Timer
    from requorum.operations.hosts import HostSelection

_OUTCOMES = {"running": "still running", "warnings": "finished with warnings"}


@click.command()
@options.cluster_selection
@click.option(
    "--on",
    multiple=True,
    metavar="HOST",
    shell_complete=completion.hosts,
    help="Use this etcd host, or 'all', instead of this machine. requorum is copied there if needed. Can be repeated.",
)
@click.option(
    "--sign", is_flag=True, help="Create a signing key and name it in the inventory, unless that has signers."
)
@click.option("--show", is_flag=True, help="Show the installed timers and their last runs.")
@click.option("--remove", is_flag=True, help="Remove the timers and their saved credentials. Backups are kept.")
@click.option("--dry-run", is_flag=True, help="Print what would be installed or removed, and change nothing.")
@click.option(
    "--env-file",
    type=click.Path(path_type=Path, dir_okay=False),
    metavar="FILE",
    help="Give the service these NAME=VALUE lines, such as AWS keys. They are saved in a file that only root can read.",
)
@click.option(
    "--run-as",
    default="",
    metavar="USER",
    help="The user on this machine whose ssh keys and AWS files the service uses (default: the current user).",
)
@click.option(
    "--program",
    default="",
    metavar="PATH",
    help="The requorum that the service runs (default: this one, or the one on a node's PATH, or a copy).",
)
@click.option("--image", default="", metavar="IMAGE", help="requorum's OCI image, for the CronJob of a StatefulSet.")
@options.output()
def schedule(where: HostSelection, show: bool, remove: bool, output: str, **values: Any) -> int:
    """Install a systemd timer that takes backups, as set in the inventory.

    The timer backs up and prunes every cluster in the inventory. Missed runs catch up, and machines with the same
    schedule cover for each other. No timer is installed unless every machine can write to every store. The service then
    runs once, to show whether it works. Repeat the command after changing the settings. It calls sudo when it needs to.

    For a StatefulSet, the command creates a CronJob in its namespace instead, after one Job has worked.

    Exits with 3 if there are warnings, such as a failed run or, with --show, a missing or stopped timer.
    """
    from requorum.cli.render import common as render
    from requorum.features.backups.commands.schedule import manage, plan

    chosen = plan.ScheduleOptions(**values)
    if show and remove:
        raise errors.UsageError("use only one of --show and --remove")
    if show:
        report = manage.show(where, chosen.on)
    elif remove:
        report = manage.remove(where, chosen.on, dry_run=chosen.dry_run)
    else:
        report = manage.install(where, chosen)
    if options.is_machine_readable(output):
        render.print_data(report, output)
    else:
        _print(report, with_files=report.dry_run or output == "wide")
    return errors.DONE_WITH_WARNINGS if report.warnings else errors.DONE


def _print(report: BackupSchedule, *, with_files: bool) -> None:
    from requorum.cli.terminal import console
    from requorum.cli.terminal.text import printable
    from requorum.inventory.backups import format_period

    if report.every and any(timer.calendar and timer.change != "removed" for timer in report.timers):
        when = format_period(report.every) + (f", at {report.at}" if report.at else "")
        console.print_lines(f"The inventory asks for a backup of {report.cluster} every {when}.")
    for timer in report.timers:
        console.print_lines(*_describe(timer, dry_run=report.dry_run))
        for file in timer.files if with_files else ():
            console.print_document(
                "\n".join(map(printable, ["", f"# {file.path}", *file.text.splitlines(), ""]))
            )  # never wrapped
    for line in (*(f"warning: {text}" for text in report.warnings), *(f"note: {note}" for note in report.notes)):
        console.print_lines(line, err=True)


def _describe(timer: Timer, *, dry_run: bool) -> list[str]:
    states = {"absent": "is not installed", "unknown": "is in an unknown state"}
    change = f"{'would be' if dry_run else 'was'} {timer.change}"
    summary = states.get(timer.state, f"is {timer.state}") if timer.change == "none" else change
    facts = {
        "runs as": timer.user,
        "copy of requorum": timer.copied_program,
        "variables that this command sets": ", ".join(timer.variables),
        "last run": timer.last_run and f"{timer.last_run}, {_OUTCOMES.get(timer.outcome, timer.outcome)}",
        "it said": timer.message,
        "next check for a due backup": timer.next_run,
        "WAL archiver": _archiver_state(timer, dry_run=dry_run),
    }
    return [f"{timer.machine}: {timer.unit} {summary}", *(f"  {name}: {fact}" for name, fact in facts.items() if fact)]


def _archiver_state(timer: Timer, *, dry_run: bool) -> str:
    if timer.archiver == "absent":
        return ""
    return f"would be {timer.archiver}" if dry_run and timer.change != "none" else timer.archiver
