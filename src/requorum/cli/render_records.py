"""The runs that are known, for people."""

from requorum.cli import render, screen
from requorum.reports.runs import RunOnHosts, RunRow, Runs
from requorum.verdict.brief import duration


def runs(known: Runs, *, whole: bool) -> None:
    """A line for each run, or its ``whole`` record."""
    out = screen.console()
    if not known.runs:
        out.print("no runs")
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
            out.print(f"on {', '.join(elsewhere.hosts)}: run {elsewhere.run}{_elsewhere(elsewhere)}")
    for fault in known.unreadable:
        out.print(f"unreadable: {fault}")


def _record(row: RunRow) -> None:
    screen.console().print(screen.styled((f"run {row.run} of {row.cluster}", "bold")))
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
            screen.console().item(f"  {name:13}", text)


def _set_aside(writes: int) -> str:
    return f"{writes if writes > 0 else 'an unknown number of'} later writes, by its rollback" if writes else ""


def _time(stamp: str) -> str:
    return stamp and f"{stamp.replace('T', ' ')[:19]} UTC"


def _state(row: RunRow) -> str:
    state = f"{row.state}: {', '.join(row.left)} left" if row.left else row.state
    return f"{state}, cleaned up" if row.cleaned_up else state


def _elsewhere(run_on_hosts: RunOnHosts) -> str:
    """How far a run came that was begun on another machine, and what can be typed for it here."""
    if run_on_hosts.state == "rolled back":
        return f" was rolled back; requorum cleanup {run_on_hosts.run} -i … removes what it had restored"
    if run_on_hosts.state == "rolling back":
        return f" is being rolled back; requorum rollback {run_on_hosts.run} -i … goes on"
    if run_on_hosts.state == "finished":
        return f" is finished; requorum rollback {run_on_hosts.run} -i … takes it back"
    return f"; requorum resume {run_on_hosts.run} -i … goes on"


def _steps(row: RunRow) -> str:
    return f"{row.done}/{row.steps}" + (f" -{row.undone}" if row.undone else "")
