"""Print the reports of ``requorum runs`` and ``requorum cleanup``."""

from collections.abc import Sequence

from requorum import labels, shellwords
from requorum.cli.render import common as render
from requorum.cli.terminal import console
from requorum.grammar import format_duration
from requorum.reports.runs import Cleaned, Cleanup, RunOnHosts, RunRow, Runs


def print_runs(report: Runs, *, detailed: bool, host_args: Sequence[str] = ()) -> None:
    """Print a table of runs or, with ``detailed``, the full record of each.

    ``host_args`` are appended to each suggested command.
    """
    screen = console.console()
    if not report.runs:
        screen.print("no runs were started on this machine" if report.on_hosts or report.not_asked else "no runs")
    elif detailed:
        for row in report.runs:
            _print_record(row)
    else:
        table = render.new_table("run", "cluster", "verdict", "state", ">steps")
        for column in table.columns[:2]:
            column.no_wrap = True  # operators copy these values into commands
        for row in report.runs:
            table.add_row(row.run, row.cluster, row.verdict, _state(row), _steps(row))
        screen.print(table)
        screen.print("run `requorum runs RUN` to see a run's operator, time and predicted data loss")
    local_runs = {row.run for row in report.runs}
    for remote in report.on_hosts:
        if remote.run not in local_runs:
            console.print_lines(
                f"on {', '.join(remote.hosts)}: run {remote.run} {_describe_remote_run(remote, host_args)}"
            )
    for fault in report.unreadable:
        screen.print(f"unreadable: {fault}")
    for reason in report.not_asked:
        screen.print(f"the list may be incomplete: {reason}")


def print_cleanup(report: Cleaned, host_args: Sequence[str]) -> None:
    """Print which of a run's files were deleted and which were kept."""
    deleted = "the rolled-back data" if report.rolled_back else "the old data"
    if report.only_on:
        console.print_lines(
            f"run {report.run} is cleaned up: its remaining files on {', '.join(report.only_on)} were deleted"
        )
    else:
        console.print_lines(f"run {report.run} is cleaned up: {deleted} was deleted, along with the run's snapshots")
    if report.deleted_keys:
        console.print_lines("the certificates and keys that the run had replaced were deleted too")
    if report.newer is not None:
        console.print_lines(f"the deleted data may have contained writes that the cluster lacks: {report.newer.why}")
        console.print_lines(*(f"  {location}" for location in report.newer.locations))
    if report.kept:
        console.print_lines(
            "these files were kept because neither etcd nor requorum created them; move or delete them manually:"
        )
        console.print_lines(*(f"  {path}" for path in report.kept))
    if report.left:
        command = shellwords.requorum("status", *host_args)
        console.print_lines(
            f"nothing was deleted on {', '.join(report.left)}; if a skipped host comes back, run `{command}` to "
            "list its remaining files"
        )


def print_bulk_cleanup(report: Cleanup, host_args: Sequence[str]) -> None:
    """Print the outcome of cleaning up several runs, with the reason for each run that was skipped."""
    for result in report.cleaned:
        print_cleanup(result, host_args)
    for skipped in report.skipped:
        console.print_lines(f"run {skipped.run} was not cleaned up: {skipped.refusal.message}")
        if skipped.refusal.hint:
            console.print_lines(f"  hint: {skipped.refusal.hint}")
    too_new = f", {len(report.too_new)} not old enough" if report.too_new else ""
    console.print_lines(
        f"runs of {report.cluster}: {len(report.cleaned)} cleaned up, {len(report.skipped)} skipped{too_new}"
    )


def _print_record(row: RunRow) -> None:
    console.console().print(console.styled((f"run {row.run} of {row.cluster}", "bold")))
    for name, text in {
        "verdict": f"{row.verdict} from {row.source}" if row.source else row.verdict,
        "predicted": f"{row.loss}: {row.unproven}" if row.unproven else row.loss,
        "state": f"{_state(row)} ({_steps(row)} steps)",
        "set aside": _describe_set_aside(row.set_aside_writes),
        "operators": ", ".join(row.by),
        "started": _format_time(row.began),
        "duration": "" if row.seconds is None else format_duration(row.seconds),
        "last active": _format_time(row.last_sign),
        "cleaned up": row.cleaned_up and f"{_format_time(row.cleaned_up)} by {row.cleaned_by}",
        "plan sha256": row.plan_sha256,
    }.items():
        if text:
            console.console().item(f"  {name:13}", text)


def _describe_set_aside(writes: int) -> str:
    return (
        f"{writes if writes > 0 else 'an unknown number of'} writes accepted between the run and its rollback"
        if writes
        else ""
    )


def _format_time(stamp: str) -> str:
    return stamp and f"{stamp.replace('T', ' ')[:19]} UTC"


def _state(row: RunRow) -> str:
    state = labels.label(labels.RUN_STATES, row.state)
    if row.left:
        state += f": {', '.join(row.left)} remaining"
    return f"{state}, cleaned up" if row.cleaned_up else state


def _describe_remote_run(run_on_hosts: RunOnHosts, host_args: Sequence[str]) -> str:
    """Describe the state of a run that was started on another machine, and the command to run next."""
    state, command, effect = {
        "rolled back": ("was rolled back", "cleanup", "to delete its leftover files"),
        "rolling back": ("is being rolled back", "rollback", "to continue"),
        "finished": ("is finished", "cleanup", "to delete its leftover files"),
    }.get(run_on_hosts.state, ("is unfinished", "resume", "to continue"))
    return f"{state}; run `{shellwords.requorum(command, run_on_hosts.run, *host_args)}` {effect}"


def _steps(row: RunRow) -> str:
    return f"{row.done}/{row.steps}" + (f" -{row.undone}" if row.undone else "")
