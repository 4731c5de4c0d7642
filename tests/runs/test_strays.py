"""Which members a rollback must treat as unfenced, based on the journals."""

from dataclasses import replace
from pathlib import Path

import pytest

from requorum.plans import recover
from requorum.runs.engine import strays
from requorum.runs.state.journal import Journal
from tests.plans.test_plan import rebuild, start_as_is


def journal_until(plan, kind, *, unrecorded=""):
    """Return a journal in which every step began, up to the first phase of this kind."""
    last = next(number for number, phase in enumerate(plan.phases) if phase.steps[0].kind == kind)
    steps = [step for phase in plan.phases[: last + 1] for step in phase.steps]
    begun = {step.id for step in steps if not unrecorded or step.member != unrecorded}
    return Journal(directory=Path("none"), plan=plan, begun=begun)


def three_started():
    plan = start_as_is()
    members = tuple(replace(member, role="start", rejoins=0) for member in plan.members)
    return recover.with_phases(replace(plan, members=members, first=("m1", "m2")), recover.START)


@pytest.mark.parametrize(
    ("until", "name", "recorded", "stray"),
    [
        ("preflight", "m1", True, False),
        ("configure", "m1", True, True),
        ("wait for a leader", "m3", True, False),
        ("wait for a leader", "m3", False, True),
        ("start", "m3", False, False),
        ("prove", "m3", False, True),
    ],
)
def test_an_absent_member_may_be_unfenced(until, name, recorded, stray):
    """Only the machine that started the run has a record of an absent host's steps."""
    journal = journal_until(three_started(), until, unrecorded="" if recorded else name)
    member = journal.plan.member(name)
    journal.absent[member.host] = "no route to host"
    assert strays.on_hosts(journal, [member.host]) == [member] * stray


def test_member_that_was_fenced_again_is_not_a_stray():
    journal = journal_until(three_started(), "prove")
    journal.undone |= {step for step in journal.begun if step.endswith("configure/m3")}
    journal.absent[journal.plan.member("m3").host] = "no route to host"
    assert strays.on_hosts(journal, journal.absent) == []


def test_a_rebuilt_member_has_another_cluster_id():
    journal = journal_until(rebuild(), "prove")
    assert strays.on_hosts(journal, [member.host for member in journal.plan.members]) == []
