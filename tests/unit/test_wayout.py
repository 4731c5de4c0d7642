"""What to type next where hosts are gone: the run itself first, and what else leads out only where it can."""

import errno
from pathlib import Path

import pytest

from requorum.errors import Refused, Unreachable
from requorum.operations import recover
from requorum.procedures.model import Plan
from requorum.run.engine import hints
from requorum.run.state.journal import Journal

from .test_plan import rebuild, replacement

PLAN = rebuild()
RUN = PLAN.run
HOSTS = [member.host for member in PLAN.members]
ONE, TWO, THREE = HOSTS


def journal(plan: Plan = PLAN) -> Journal:
    """A run that has built its source and moved no data."""
    built = next(step.id for phase in plan.phases for step in phase.steps if step.kind == "build source")
    return Journal(directory=Path("none"), plan=plan, begun={built}, done={built: None})


def source_host() -> str:
    """Where the source was built."""
    return PLAN.member(PLAN.source_on).host


def test_who_is_back_goes_on() -> None:
    """Whatever is gone, the first command is the one for when it is well again."""
    for gone in ([ONE], [ONE, TWO], HOSTS):
        names = f"once {', '.join(gone)} {'is' if len(gone) == 1 else 'are'} working again, run `requorum resume {RUN}`"
        assert hints.hint(journal(), gone).startswith(names)


def test_whoever_does_not_answer_is_named() -> None:
    """A step of one member's may need another host, where the snapshot lies; and each is named once."""
    steps = [
        next(step for phase in PLAN.phases for step in phase.steps if step.member == name) for name in ("m1", "m2")
    ]
    off = Unreachable(f"{THREE}: no route to host", hosts=[THREE])
    assert hints.hosts_at_fault(PLAN, [(step, off) for step in steps]) == [THREE]
    assert hints.hosts_at_fault(PLAN, [(steps[0], OSError(errno.ENOSPC, "full")), (steps[1], Refused("no"))]) == [ONE]
    assert hints.hint_before_changes(PLAN, [THREE]) == (
        f"if you are sure that {THREE} is powered off, run `requorum recover --powered-off {THREE}` "
        "to continue with the other hosts"
    )
    assert hints.hint_before_changes(PLAN, [ONE, THREE]) == ""


def test_the_others_go_on_where_they_are_enough() -> None:
    """A majority of them is left, and what was built is theirs."""
    other = next(host for host in HOSTS if host != source_host())
    assert f"`requorum resume {RUN} --without {other}` to continue" in hints.hint(journal(), [other])


def test_another_host_builds_the_source_if_its_host_is_lost() -> None:
    assert f"`requorum resume {RUN} --without {source_host()}`" in hints.hint(journal(), [source_host()])


def taken_up_after_shipping():
    """A run as another machine sees it without the builder's journal."""
    step = next(step.id for phase in PLAN.phases for step in phase.steps if step.kind == "ship")
    shipped = {"sha256": "ab", "sent": 2, "relayed": 0, "bytes": 1}
    return Journal(directory=Path("none"), plan=PLAN, begun={step}, done={step: shipped})


def test_a_new_run_where_only_the_lost_host_knows_what_was_shipped() -> None:
    said = hints.hint(taken_up_after_shipping(), [source_host()])
    assert f"`requorum recover --powered-off {source_host()}`" in said
    assert "--without" not in said


def test_a_disk_that_is_full_is_no_host_that_is_off() -> None:
    """Its etcd may serve: a recovery does without it, and a replacement leaves everybody as they are."""
    sick = source_host()
    assert f"`requorum recover --without {sick}` to start over" in hints.hint(journal(), [sick], [sick])
    plan = replacement()
    staying = next(member.host for member in plan.members if member.role == "keep")
    run = Journal(directory=Path("none"), plan=plan, begun={plan.phases[0].steps[0].id}, done={})
    assert f"recover --powered-off {staying}" in hints.hint(run, [staying])
    said = hints.hint(run, [staying], [staying])
    assert "requorum recover" not in said
    assert f"requorum rollback {plan.run}" in said


@pytest.mark.parametrize("gone", [HOSTS[:2], HOSTS], ids=["two", "all"])
def test_nothing_begins_without_a_majority(gone: list[str]) -> None:
    """Nobody recovers a cluster whose hosts are all off."""
    said = hints.hint(journal(), gone)
    assert "--powered-off" not in said
    assert "--without" not in said
    assert f"requorum rollback {RUN}" in said


def test_the_host_that_is_gone_is_named() -> None:
    """Not the one whose step needed something from it, such as a piece of its log."""
    step = next(step for phase in PLAN.phases for step in phase.steps if step.kind == "build source")
    other = next(host for host in HOSTS if host != source_host())
    assert hints.hosts_at_fault(PLAN, [(step, Unreachable(f"{other}: no route to host", hosts=(other,)))]) == [other]
    assert hints.hosts_at_fault(PLAN, [(step, OSError(28, "No space left on device"))]) == [source_host()]


def test_nobody_goes_back_once_the_new_member_votes() -> None:
    """The run ends without its host, where that is gone; before, it may be taken out again."""
    plan = replacement()
    new = plan.replaced.host
    promote = next(step.id for phase in plan.phases for step in phase.steps if step.kind == "promote")
    begun = Journal(directory=Path("none"), plan=plan, begun={promote}, done={})
    assert f"requorum rollback {plan.run}" in hints.hint(begun, [new])
    voted = Journal(directory=Path("none"), plan=plan, begun={promote}, done={promote: None})
    assert hints.hint(voted) == f"run `requorum resume {plan.run}` to continue"
    assert f"`requorum resume {plan.run} --without {new}` to continue" in hints.hint(voted, [new])
    assert "rollback" not in hints.hint(voted, [new])
    voted.leave_out({new: "gone"})
    assert voted.plan.replaced.host == new


def test_a_needed_host_is_not_reported_as_a_lost_majority() -> None:
    """Two of three members remain, but only the third knows what was built."""
    run = taken_up_after_shipping()
    run.absent[source_host()] = "no route to host"
    with pytest.raises(Refused) as refused:
        recover.exclude_hosts(run, [source_host()])
    assert refused.value.code == "host-needed"
