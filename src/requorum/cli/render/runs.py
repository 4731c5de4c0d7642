"""The runs that are known, and their cleanup, for people."""

from collections.abc import Sequence

from requorum import shellwords
from requorum.cli.render import common as render
from requorum.cli.terminal import console
from requorum.reports.runs import Cleaned, Cleanup, RunOnHosts, RunRow, Runs
from requorum.verdict.explain.summary import duration


def runs(known: Runs, *, whole: bool, again: Sequence[str] = ()) -> None:
    """Print a line for each run, or its ``whole`` record. ``again`` are the options that name the same hosts."""
    out = console.console()
    if not known.runs:
        out.print("no runs were begun on this machine" if known.on_hosts or known.not_asked else "no runs")
    elif whole:
        for row in known.runs:
            _record(row)
    else:
        made = render.table("run", "cluster", "verdict", "state", ">steps")
        for column in made.columns[:2]:
            column.no_wrap = True  # they are typed again
        for row in known.runs:
            made.add_row(row.run, row.cluster, row.verdict, _state(row), _steps(row))
        out.print(made)
        out.print("who, when, and what was lost: requorum runs RUN")
    here = {row.run for row in known.runs}
    for elsewhere in known.on_hosts:
        if elsewhere.run not in here:
            console.say(f"on {', '.join(elsewhere.hosts)}: run {elsewhere.run} {_elsewhere(elsewhere, again)}")
    for fault in known.unreadable:
        out.print(f"unreadable: {fault}")
    for why in known.not_asked:
        out.print(f"not asked for more runs: {why}")


def cleaned(report: Cleaned, again: Sequence[str]) -> None:
    """Print what the cleanup of one run deleted, and what it left."""
    what = "the data that it had restored" if report.rolled_back else "the old data"
    if report.only_on:
        console.say(f"run {report.run} is cleaned up: its remaining files on {', '.join(report.only_on)} are removed")
    else:
        console.say(f"run {report.run} is cleaned up: {what} and its snapshots are removed")
    if report.newer is not None:
        console.say(f"this included data that the cluster may lack: {report.newer.why}")
        console.say(*(f"  {place}" for place in report.newer.locations))
    if report.kept:
        console.say(
            "kept, because neither etcd nor requorum made it (move it where you want it, or remove it by hand):"
        )
        console.say(*(f"  {path}" for path in report.kept))
    if report.left:
        command = shellwords.requorum("status", *again)
        console.say(
            f"nothing was removed on {', '.join(report.left)}; if it comes back, {command} shows what is left there"
        )


def cleanup(report: Cleanup, again: Sequence[str]) -> None:
    """Print each run of a bulk cleanup: those that were cleaned up, then the others with the reason."""
    for each in report.cleaned:
        cleaned(each, again)
    for skipped in report.skipped:
        console.say(f"run {skipped.run} was not cleaned up: {skipped.refusal.message}")
        if skipped.refusal.hint:
            console.say(f"  hint: {skipped.refusal.hint}")
    too_new = f", {len(report.too_new)} not old enough" if report.too_new else ""
    console.say(f"runs of {report.cluster}: {len(report.cleaned)} cleaned up, {len(report.skipped)} skipped{too_new}")


def _record(row: RunRow) -> None:
    console.console().print(console.styled((f"run {row.run} of {row.cluster}", "bold")))
    for name, text in {
        "verdict": f"{row.verdict} from {row.source}" if row.source else row.verdict,
        "predicted": f"{row.loss}: {row.unproven}" if row.unproven else row.loss,
        "state": f"{_state(row)} ({_steps(row)} steps)",
        "set aside": _set_aside(row.set_aside_writes),
        "by": ", ".join(row.by),
        "began": _time(row.began),
        "took": "" if row.seconds is None else duration(row.seconds),
        "last sign": _time(row.last_sign),
        "cleaned up": row.cleaned_up and f"{_time(row.cleaned_up)} by {row.cleaned_by}",
        "plan sha256": row.plan_sha256,
    }.items():
        if text:
            console.console().item(f"  {name:13}", text)


def _set_aside(writes: int) -> str:
    return f"{writes if writes > 0 else 'an unknown number of'} later writes, by its rollback" if writes else ""


def _time(stamp: str) -> str:
    return stamp and f"{stamp.replace('T', ' ')[:19]} UTC"


def _state(row: RunRow) -> str:
    state = f"{row.state}: {', '.join(row.left)} left" if row.left else row.state
    return f"{state}, cleaned up" if row.cleaned_up else state


def _elsewhere(run_on_hosts: RunOnHosts, again: Sequence[str]) -> str:
    """Return the state of a run that was begun on another machine, and the command that ends it."""
    state, command, effect = {
        "rolled back": ("was rolled back", "cleanup", "to delete what it kept"),
        "rolling back": ("is being rolled back", "rollback", "to continue"),
        "finished": ("is finished", "cleanup", "to delete what it kept"),
    }.get(run_on_hosts.state, ("is unfinished", "resume", "to continue"))
    return f"{state}; {effect}: {shellwords.requorum(command, run_on_hosts.run, *again)}"


def _steps(row: RunRow) -> str:
    return f"{row.done}/{row.steps}" + (f" -{row.undone}" if row.undone else "")
