"""Who may be left out of a run that goes on: what is left must be a majority, with the highest log among it."""

from dataclasses import replace

import pytest

from requorum.procedures import recover
from requorum.procedures.model import Plan
from requorum.procedures.regressions import find_regressions
from requorum.procedures.skip_host import skip_blocker, skip_hosts

from .test_plan import rebuild, replacement, start_as_is

REBUILD, START = rebuild(), start_as_is()


def host(plan: Plan, name: str) -> str:
    """The host that a member is on."""
    return plan.member(name).host


def test_left_out() -> None:
    """Nothing is done on that host, the member stays in its cluster, and what is left to do is said once."""
    gone = {host(REBUILD, "m3"): "it burnt"}
    plan = skip_hosts(REBUILD, gone)
    assert [member.name for member in plan.started] == ["m1", "m2"]
    assert plan.initial_cluster == REBUILD.initial_cluster
    assert plan.phases == REBUILD.phases
    (warning,) = set(plan.warning_reasons) - set(REBUILD.warning_reasons)
    assert warning.key == ("member-left-out", "m3")
    assert "requorum member replace m3" in warning.text
    assert skip_hosts(plan, gone) == plan
    assert skip_hosts(REBUILD, {}) == REBUILD


def test_the_source_went_with_its_host() -> None:
    """Another one in its place is no less than was agreed to, if it loses no more."""
    assert REBUILD.source is not None
    agreed = skip_hosts(REBUILD, {host(REBUILD, REBUILD.source.member): "it burnt"})
    other = replace(REBUILD.source, id="another", member="m3")
    now = replace(REBUILD, members=agreed.started, source=other)
    assert find_regressions(agreed, now) == ()
    assert find_regressions(REBUILD, replace(REBUILD, source=other))
    assert find_regressions(agreed, replace(now, loss_at_most=REBUILD.loss_at_most + 7))


@pytest.mark.parametrize(
    ("plan", "names", "moved", "led", "why"),
    [
        (REBUILD, ["m3"], False, False, ""),
        (REBUILD, ["m3"], True, False, ""),
        (REBUILD, ["m1"], True, True, ""),
        (REBUILD, ["m1", "m3"], False, False, "not a majority"),
        (START, ["m3"], True, False, ""),
        (START, ["m1"], True, True, "not a majority"),
    ],
)
def test_who_may_be_left_out(plan: Plan, names: list[str], moved: bool, led: bool, why: str) -> None:
    """A majority of those that were to run; who was to stay fenced is not missed."""
    said = skip_blocker(plan, [host(plan, name) for name in names], moved=moved, established=led)
    assert why in said
    assert bool(said) == bool(why)


def test_the_highest_log() -> None:
    """Of those that are started first each may hold it, until they have had a leader."""
    members = tuple(replace(member, role="start") for member in START.members)
    plan = replace(START, members=members, first=("m1", "m2"))
    assert "most up-to-date WAL" in skip_blocker(plan, [host(plan, "m1")], moved=True, established=False)
    assert skip_blocker(plan, [host(plan, "m1")], moved=True, established=True) == ""
    assert skip_blocker(plan, [host(plan, "m1")], moved=False, established=False) == "", (
        "the disks are read again, and decide"
    )
    assert skip_blocker(plan, [host(plan, "m3")], moved=True, established=False) == ""


@pytest.mark.parametrize(
    ("highest", "spares", "lost", "first"),
    [
        (("m1",), ("m3",), "m2", ("m1", "m3")),
        (("m1", "m2"), ("m3",), "m1", ("m3", "m2")),
        (("m1",), ("m3",), "m1", None),
        (("m1", "m2"), (), "m2", None),
    ],
)
def test_a_spare_starts_in_place_of_a_lost_first_member(highest, spares, lost, first):
    """Only if the new bare majority holds the highest log. Step ids stay, so that the journal still fits."""
    members = tuple(replace(member, role="start") for member in START.members)
    plan = replace(START, members=members, first=("m1", "m2"), highest=highest, spares=spares)
    plan, gone = recover.with_phases(plan, recover.START), {host(plan, lost): "it burnt"}
    assert bool(skip_blocker(plan, gone, moved=True, established=False)) == (first is None)
    rest = skip_hosts(plan, gone)
    starts = next(phase for phase in rest.phases if phase.steps[0].kind == "start")
    assert tuple(step.member for step in starts.steps) == rest.first == (first or plan.first)
    assert {step for phase in rest.phases for step in phase.steps} == {
        step for phase in plan.phases for step in phase.steps
    }
    assert skip_hosts(rest, gone) == rest


@pytest.mark.parametrize(
    ("of", "down", "gone", "votes", "why"),
    [
        (3, [3], "m2", False, "only 1 of 2 members"),
        (3, [3], "m2", True, ""),
        (5, [5], "m2", False, ""),
        (5, [5, 4], "m2", False, "only 2 of 4 members"),
        (5, [5, 4], "m2", True, ""),
        (5, [5], "m5", False, "is the member being replaced"),
        (5, [5], "m5", True, ""),
    ],
)
def test_while_a_member_is_replaced(of: int, down: list[int], gone: str, votes: bool, why: str) -> None:
    """Only who votes counts: not the new member before it is promoted, and whoever was down before."""
    plan = replacement(of=of, down=down)
    said = skip_blocker(plan, [host(plan, gone)], moved=True, established=votes)
    assert why in said
    assert bool(said) == bool(why)
