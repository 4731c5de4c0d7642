"""Hints for a run that has lost hosts: resuming comes first, and an alternative is offered only if it can work."""

import errno
from pathlib import Path

import pytest

from requorum.base.errors import Refused, Unreachable
from requorum.operations import recover
from requorum.plans.model import Plan
from requorum.runs.engine import hints
from requorum.runs.state.journal import Journal
from tests.plans.test_plan import rebuild, replacement

PLAN = rebuild()
RUN = PLAN.run
HOSTS = [member.host for member in PLAN.members]
ONE, TWO, THREE = HOSTS


def journal(plan: Plan = PLAN) -> Journal:
    """Return the journal of a run that has built its source but moved no data."""
    built = next(step.id for phase in plan.phases for step in phase.steps if step.kind == "build source")
    return Journal(directory=Path("none"), plan=plan, begun={built}, done={built: None})


def source_host() -> str:
    """Return the host that built the source."""
    return PLAN.member(PLAN.source_on).host


def test_first_suggestion_is_to_resume_when_the_hosts_return() -> None:
    for gone in ([ONE], [ONE, TWO], HOSTS):
        expected = (
            f"once {', '.join(gone)} {'is' if len(gone) == 1 else 'are'} working again, run `requorum resume {RUN}`"
        )
        assert hints.hint(journal(), gone).startswith(expected)


def test_failed_hosts_are_named_once() -> None:
    """A step for one member can fail because of another host, such as the one with the snapshot."""
    steps = [
        next(step for phase in PLAN.phases for step in phase.steps if step.member == name) for name in ("m1", "m2")
    ]
    off = Unreachable(f"{THREE}: no route to host", hosts=[THREE])
    assert hints.hosts_at_fault(PLAN, [(step, off) for step in steps]) == [THREE]
    assert hints.hosts_at_fault(PLAN, [(steps[0], OSError(errno.ENOSPC, "full")), (steps[1], Refused("no"))]) == [ONE]
    assert hints.hint_before_changes(PLAN, [THREE]) == (
        f"once {THREE} is back, rerun this command; "
        f"if you are sure that {THREE} is powered off, run `requorum recover --powered-off {THREE}` "
        "to continue with the other hosts"
    )
    assert hints.hint_before_changes(PLAN, [ONE, THREE]) == ""


def test_resume_without_a_host_is_offered_if_a_majority_remains() -> None:
    other = next(host for host in HOSTS if host != source_host())
    assert f"`requorum resume {RUN} --without {other}` to continue" in hints.hint(journal(), [other])


def test_another_host_builds_the_source_if_its_host_is_lost() -> None:
    assert f"`requorum resume {RUN} --without {source_host()}`" in hints.hint(journal(), [source_host()])


def taken_over_after_shipping():
    """Return a run's journal as seen from another machine, without the records of the host that built the source."""
    step = next(step.id for phase in PLAN.phases for step in phase.steps if step.kind == "ship")
    shipped = {"sha256": "ab", "sent": 2, "relayed": 0, "bytes": 1}
    return Journal(directory=Path("none"), plan=PLAN, begun={step}, done={step: shipped})


def test_new_run_is_offered_if_only_the_lost_host_recorded_the_snapshot() -> None:
    hint = hints.hint(taken_over_after_shipping(), [source_host()])
    assert f"`requorum recover --powered-off {source_host()}`" in hint
    assert "--without" not in hint


def test_host_with_a_full_disk_is_not_treated_as_powered_off() -> None:
    """Its etcd may still be serving, so a recovery excludes it, and a replacement suggests no recovery."""
    full_host = source_host()
    assert f"`requorum recover --without {full_host}` to start over" in hints.hint(journal(), [full_host], [full_host])
    plan = replacement()
    staying = next(member.host for member in plan.members if member.role == "keep")
    run = Journal(directory=Path("none"), plan=plan, begun={plan.phases[0].steps[0].id}, done={})
    assert f"recover --powered-off {staying}" in hints.hint(run, [staying])
    hint = hints.hint(run, [staying], [staying])
    assert "requorum recover" not in hint
    assert f"requorum rollback {plan.run}" in hint


@pytest.mark.parametrize("gone", [HOSTS[:2], HOSTS], ids=["two", "all"])
def test_only_resume_and_rollback_are_offered_without_a_majority(gone: list[str]) -> None:
    hint = hints.hint(journal(), gone)
    assert "--powered-off" not in hint
    assert "--without" not in hint
    assert f"requorum rollback {RUN}" in hint


def test_unreachable_host_is_blamed_instead_of_the_step_target() -> None:
    step = next(step for phase in PLAN.phases for step in phase.steps if step.kind == "build source")
    other = next(host for host in HOSTS if host != source_host())
    assert hints.hosts_at_fault(PLAN, [(step, Unreachable(f"{other}: no route to host", hosts=(other,)))]) == [other]
    assert hints.hosts_at_fault(PLAN, [(step, OSError(28, "No space left on device"))]) == [source_host()]


def test_rollback_is_not_offered_after_the_new_member_is_promoted() -> None:
    plan = replacement()
    new = plan.replaced.host
    promote = next(step.id for phase in plan.phases for step in phase.steps if step.kind == "promote")
    promoting = Journal(directory=Path("none"), plan=plan, begun={promote}, done={})
    assert f"requorum rollback {plan.run}" in hints.hint(promoting, [new])
    promoted = Journal(directory=Path("none"), plan=plan, begun={promote}, done={promote: None})
    assert hints.hint(promoted) == f"run `requorum resume {plan.run}` to continue"
    assert f"`requorum resume {plan.run} --without {new}` to continue" in hints.hint(promoted, [new])
    assert "rollback" not in hints.hint(promoted, [new])
    promoted.leave_out({new: "gone"})
    assert promoted.plan.replaced.host == new


def test_a_needed_host_is_not_reported_as_a_lost_majority() -> None:
    """Two of three members remain, but only the third knows what was built."""
    run = taken_over_after_shipping()
    run.absent[source_host()] = "no route to host"
    with pytest.raises(Refused) as refused:
        recover.exclude_hosts(run, [source_host()])
    assert refused.value.code == "host-needed"
