"""What a rollback did or would do, for people."""

from collections.abc import Sequence

from requorum import shellwords
from requorum.cli.terminal import console
from requorum.reports.runs import Rollback, RollbackPreview
from requorum.run.history.writes import UNKNOWN, Count


def done(report: Rollback, again: Sequence[str]) -> None:
    """Print how a rollback ended. ``again`` are the options that name the same hosts."""
    if report.left:
        console.say(f"run {report.run} is rolled back, except on:")
        console.say(*(f"  {part.host}: {part.why}" for part in report.left))
        console.say("when that is fixed, run:", f"  {shellwords.requorum('rollback', report.run, *again)}")
        if report.held:
            _held(report)
    else:
        console.say(f"run {report.run} is rolled back; data and configuration are as they were before it")
    if report.running:
        console.say(f"etcd is running on {', '.join(report.running)}; its health was not checked")
    if report.stopped:
        console.say(f"etcd is not running on {', '.join(report.stopped)}")
    if report.restart_clients:
        console.say("once etcd serves, restart every client that logs in with a password: its token is no longer valid")
    if report.fenced_by_hand:
        console.say(f"the manual fence from before the run is in place again on {', '.join(report.fenced_by_hand)}")
        if not report.left:
            console.say("to lift it, run:", f"  {shellwords.requorum('fence', '--lift', *again)}")
    if report.removed and not report.left:
        console.say(f"etcd cannot take the removed member {report.removed} back; to add a new one, run:")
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
    for part in report.left:
        console.say(f"{part.host}: would be skipped: {part.why}")
    if report.removed:
        console.say(f"{report.removed} would stay removed: etcd cannot take a member back")
    if report.set_aside_writes is not None:
        console.say(f"{Count(writes=report.set_aside_writes, exact=report.writes_exact)} would go out of service")
    if report.refusal is not None:
        console.say(f"the rollback would be refused ({report.refusal.code})")


def _held(report: Rollback) -> None:
    hosts = ", ".join(part.host for part in report.left)
    console.say(
        f"until then etcd stays fenced on {', '.join(report.held)}: the member on {hosts} could start with the newer data, "
        f"join them, and serve different data"
    )
    if report.go_on:
        console.say(
            f"if etcd is certainly off on {hosts}, you can rebuild the others now, with a new cluster id:",
            f"  {report.go_on}",
        )


def _set_aside(report: Rollback, again: Sequence[str]) -> None:
    count = Count(writes=report.set_aside_writes or UNKNOWN, exact=report.writes_exact)
    console.say(f"{count} went out of service; the newer data is kept in:")
    console.say(*(f"  {place}" for place in report.set_aside))
    console.say("to bring it back, run:", f"  {report.bring_back}")
    if report.running:
        fence = shellwords.requorum("fence", *again)
        console.say(
            "if the cluster is serving by then, stop it first; its later writes will be set aside:", f"  {fence}"
        )
