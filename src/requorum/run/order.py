"""Tell which runs came after another. A run cannot be rolled back underneath a later one."""

import contextlib
from collections import Counter
from collections.abc import Sequence
from pathlib import Path

from requorum.deployments.runnames import is_power_run
from requorum.errors import RequorumError
from requorum.hosts import files
from requorum.hosts.connection import Connection
from requorum.hosts.everywhere import at_once
from requorum.procedures.values import Plan, PlanMember
from requorum.run import fetch
from requorum.run import journal as journals
from requorum.run.journal import Journal
from requorum.survey import codec


def is_later(plan: Plan, other: Plan) -> bool:
    """Return whether ``plan`` came after ``other``. Clocks can be wrong after a power cut, so they only decide when neither
    plan lists the other, as with plans of 0.2.0."""
    if other.run in plan.earlier_runs or plan.run in other.earlier_runs:
        return other.run in plan.earlier_runs
    return plan.made > other.made


def later_runs(journal: Journal) -> list[Plan]:
    """Return the finished recoveries and replacements after this run, newest first."""
    later = [plan for plan in _finished(journal) if is_later(plan, journal.plan)]
    return sorted(later, key=lambda plan: sum(is_later(plan, other) for other in later), reverse=True)


def mark_earlier_runs(journal: Journal) -> None:
    """Record in the journals of earlier runs that this one superseded them, before its own journal is cleaned up."""
    for plan in _finished(journal):
        if is_later(journal.plan, plan):
            journal.supersede(plan)


def _finished(journal: Journal) -> list[Plan]:
    """Return the other runs that have finished according to at least half of the hosts that answer and know them."""
    reached = [(host, member) for member in journal.plan.members if (host := journal.host_of(member))]
    found = [run for runs in at_once(lambda at: _runs_on(*at, journal.plan.run), reached) for run in runs]
    known = Counter(plan.run for plan, _ in found)
    finished = Counter(plan.run for plan, state in found if state == journals.FINISHED)
    return [*{plan.run: plan for plan, _ in found if 2 * finished[plan.run] >= known[plan.run]}.values()]


def _runs_on(host: Connection, member: PlanMember, but: str) -> Sequence[tuple[Plan, str]]:
    """Return the plan and the state of each other recovery and replacement that a member keeps."""
    runs, work = [], Path(member.place.work)
    for name in host.call(files.names_in, work):
        if name != but and journals.is_run_name(name) and not is_power_run(name):
            with contextlib.suppress(RequorumError, OSError):
                plan = codec.decode(host.call(files.read_file, work / name / "plan.json"), Plan)
                if plan.run == name:
                    runs.append((plan, fetch.state_on(host, work / name)))
    return runs
