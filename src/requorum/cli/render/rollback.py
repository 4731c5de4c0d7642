"""Print the outcome or the preview of a rollback."""

from collections.abc import Sequence

from requorum import shellwords
from requorum.abridge import group_subjects
from requorum.cli.terminal import console
from requorum.reports.runs import Rollback, RollbackPreview
from requorum.run.history.writes import UNKNOWN, Count


def done(report: Rollback, again: Sequence[str]) -> None:
    """Print the outcome of a rollback. ``host_args`` are appended to each suggested command."""
    if report.left:
        console.say(f"run {report.run} is rolled back, except on:")
        for hosts, reason in group_subjects((skipped.host, skipped.why) for skipped in report.left):
            console.say(f"  {hosts}: {reason}")
        console.say(
            "to finish the rollback once those hosts are fixed, run:",
            f"  {shellwords.requorum('rollback', report.run, *again)}",
        )
        if report.held:
            _held(report)
    else:
        console.say(f"run {report.run} is rolled back; the previous data and configuration are restored")
    if report.running:
        console.say(f"etcd is running on {', '.join(report.running)}; its health was not checked")
    if report.stopped:
        console.say(f"etcd is not running on {', '.join(report.stopped)}")
    if report.restart_clients:
        console.say(
            "once etcd is serving, restart all clients that log in with a password; their tokens are no longer valid"
        )
    if report.fenced_by_hand:
        console.say(f"the manual fence from before the run is in place again on {', '.join(report.fenced_by_hand)}")
        if not report.left:
            console.say("to lift the fence, run:", f"  {shellwords.requorum('fence', '--lift', *again)}")
    if report.removed and not report.left:
        console.say(f"etcd cannot undo the removal of member {report.removed}; to add a replacement, run:")
        console.say(f"  {shellwords.requorum('member', 'replace', report.removed, *again)}")
    if report.bring_back:
        _set_aside(report, again)


def preview(report: RollbackPreview) -> None:
    """Print what a rollback would do on each host."""
    console.say(f"rollback of run {report.run} of {report.cluster} (dry run; nothing was changed)")
    for host in dict.fromkeys(action.host for action in report.actions):
        console.say(f"{host or 'cluster'}:")
        for action in (action for action in report.actions if action.host == host):
            paths = f": {action.source} -> {action.target}" if action.source else ""
            console.say(f"  {action.action:8}{action.what}{paths}")
    for hosts, reason in group_subjects((skipped.host, skipped.why) for skipped in report.left):
        console.say(f"{hosts}: would be skipped: {reason}")
    if report.removed:
        console.say(f"{report.removed} would stay removed, because etcd cannot undo a member's removal")
    if report.set_aside_writes is not None:
        console.say(f"{Count(writes=report.set_aside_writes, exact=report.writes_exact)} would be set aside")
    if report.refusal is not None:
        console.say(f"the rollback would be refused ({report.refusal.code})")


def _held(report: Rollback) -> None:
    hosts = ", ".join(skipped.host for skipped in report.left)
    console.say(
        f"etcd stays fenced on {', '.join(report.held)} until the rollback finishes; otherwise the member on "
        f"{hosts} could rejoin with its newer data, and the members would serve different data"
    )
    if report.go_on:
        console.say(
            f"if you are sure that etcd is off on {hosts}, you can rebuild the other members now with a new "
            "cluster ID:",
            f"  {report.go_on}",
        )


def _set_aside(report: Rollback, host_args: Sequence[str]) -> None:
    count = Count(writes=report.set_aside_writes or UNKNOWN, exact=report.writes_exact)
    console.say(f"the rollback set aside {count}; the newer data is kept in:")
    console.say(*(f"  {location}" for location in report.set_aside))
    console.say("to restore the newer data, run:", f"  {report.bring_back}")
    if report.running:
        fence = shellwords.requorum("fence", *host_args)
        console.say(
            "if the cluster is serving by then, stop it first (writes accepted after the rollback will be set aside):",
            f"  {fence}",
        )
