"""Print the reports of ``requorum runs``, ``rollback`` and ``cleanup``."""

from collections.abc import Sequence

from requorum.base.messages import display_names
from requorum.base.messages.long_lists import group_subjects
from requorum.base.messages.phrases import format_duration
from requorum.base.shell import shellwords
from requorum.cli.render import common as render
from requorum.cli.terminal import console
from requorum.plans.losses import suffix
from requorum.reports.runs import Cleaned, Cleanup, Rollback, RollbackPreview, RunOnHosts, RunRow, Runs
from requorum.runs.history.writes import UNKNOWN, Count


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
    state = display_names.label(display_names.RUN_STATES, row.state)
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


def print_rollback(report: Rollback, host_args: Sequence[str]) -> None:
    """Print the outcome of a rollback. ``host_args`` are appended to each suggested command."""
    if report.left:
        console.print_lines(f"run {report.run} is rolled back, except on:")
        for hosts, reason in group_subjects((skipped.host, skipped.why) for skipped in report.left):
            console.print_lines(f"  {hosts}: {reason}")
        console.print_lines(
            "to finish the rollback once those hosts are fixed, run:",
            f"  {shellwords.requorum('rollback', report.run, *host_args)}",
        )
        if report.held:
            _print_still_fenced(report)
    else:
        console.print_lines(f"run {report.run} is rolled back; the previous data and configuration are restored")
    for edit in report.edits:
        fate = "the edit is still in place" if edit.in_place else "the rollback undid the edit, at least in part"
        console.print_lines(
            f"{edit.host}: {edit.path} was edited during the run, and {fate}; until the run is cleaned up, the edited "
            f"file is kept as {edit.copy}"
        )
    if report.running:
        console.print_lines(f"etcd is running on {', '.join(report.running)}; its health was not checked")
    if report.stopped:
        console.print_lines(f"etcd is not running on {', '.join(report.stopped)}")
    if report.restart_watchers:
        console.print_lines(
            "once etcd is serving, restart every client that watches or caches keys, such as kube-apiserver, because "
            "it may have seen revisions that the rollback reverted"
        )
    if report.restart_clients:
        console.print_lines(
            "once etcd is serving, restart all clients that log in with a password, because their auth tokens "
            "are no longer valid"
        )
    if report.fenced_by_hand:
        console.print_lines(
            f"etcd on {', '.join(report.fenced_by_hand)} was fenced manually before the run, and the rollback "
            "restored that fence"
        )
        if not (report.left or report.left_fenced):
            console.print_lines("to lift the fence, run:", f"  {shellwords.requorum('fence', '--lift', *host_args)}")
    for members, why in group_subjects((item.member, item.why) for item in report.left_fenced):
        console.print_lines(f"etcd on {members} stays fenced: {why}")
    if report.left_fenced and not (report.left or report.removed):
        console.print_lines("to see how to start it safely, run:", f"  {shellwords.requorum('survey', *host_args)}")
    if report.removed and not report.left:
        console.print_lines(f"etcd cannot undo the removal of member {report.removed}; to add a replacement, run:")
        console.print_lines(f"  {shellwords.requorum('member', 'replace', report.removed, *host_args)}")
    if report.bring_back:
        _print_set_aside(report, host_args)


def print_rollback_preview(report: RollbackPreview) -> None:
    """Print what a rollback would do on each host."""
    console.print_lines(f"rollback of run {report.run} of {report.cluster} (dry run; nothing was changed)")
    for host in dict.fromkeys(action.host for action in report.actions):
        console.print_lines(f"{host or 'cluster'}:")
        for action in (action for action in report.actions if action.host == host):
            paths = f": {action.source} -> {action.target}" if action.source else ""
            console.print_lines(f"  {action.action:8}{action.what}{paths}")
    for hosts, reason in group_subjects((skipped.host, skipped.why) for skipped in report.left):
        console.print_lines(f"{hosts}: would be skipped: {reason}")
    if report.removed:
        console.print_lines(f"{report.removed} would stay removed, because etcd cannot undo a member's removal")
    if report.set_aside_writes is not None:
        count = Count(writes=report.set_aside_writes, exact=report.writes_exact)
        console.print_lines(f"{count} would be set aside{suffix(report.lost_writes)}")
    if report.refusal is not None:
        console.print_lines(f"the rollback would be refused ({report.refusal.code})")


def _print_still_fenced(report: Rollback) -> None:
    hosts = ", ".join(skipped.host for skipped in report.left)
    console.print_lines(
        f"etcd stays fenced on {', '.join(report.held)} until the rollback finishes; without the fence, the "
        f"member on {hosts} could rejoin with newer data and make the cluster inconsistent"
    )
    if report.go_on:
        console.print_lines(
            f"if you are sure that etcd is not running on {hosts}, you can rebuild the other members now with a "
            "new cluster ID:",
            f"  {report.go_on}",
        )


def _print_set_aside(report: Rollback, host_args: Sequence[str]) -> None:
    count = Count(writes=report.set_aside_writes or UNKNOWN, exact=report.writes_exact)
    console.print_lines(f"the rollback set aside {count}{suffix(report.lost_writes)}; the pre-rollback data is in:")
    console.print_lines(*(f"  {location}" for location in report.set_aside))
    console.print_lines("to undo the rollback and restore that data, run:", f"  {report.bring_back}")
    if report.running:
        fence = shellwords.requorum("fence", *host_args)
        console.print_lines(
            "if the cluster is serving, stop it before you undo the rollback (writes accepted since the "
            "rollback will be set aside):",
            f"  {fence}",
        )
