"""A run can skip hosts only if a majority remains that includes the most up-to-date WAL."""

from dataclasses import replace

import pytest

from requorum.plans import recover
from requorum.plans.model import Plan
from requorum.plans.regressions import find_regressions
from requorum.plans.skip_host import skip_blocker, skip_hosts

from .test_plan import rebuild, replacement, start_as_is

REBUILD, START = rebuild(), start_as_is()


def host(plan: Plan, name: str) -> str:
    return plan.member(name).host


def test_skipped_member_stays_in_the_cluster_with_one_warning() -> None:
    gone = {host(REBUILD, "m3"): "hardware failure"}
    plan = skip_hosts(REBUILD, gone)
    assert [member.name for member in plan.started] == ["m1", "m2"]
    assert plan.initial_cluster == REBUILD.initial_cluster
    assert plan.phases == REBUILD.phases
    (warning,) = set(plan.warning_reasons) - set(REBUILD.warning_reasons)
    assert warning.key == ("member-left-out", "m3")
    assert "requorum member replace m3" in warning.text
    assert skip_hosts(plan, gone) == plan
    assert skip_hosts(REBUILD, {}) == REBUILD


def test_replacing_a_skipped_source_is_not_a_regression_unless_it_loses_more() -> None:
    assert REBUILD.source is not None
    approved = skip_hosts(REBUILD, {host(REBUILD, REBUILD.source.member): "hardware failure"})
    other = replace(REBUILD.source, id="another", member="m3")
    current = replace(REBUILD, members=approved.started, source=other)
    assert find_regressions(approved, current) == ()
    assert find_regressions(REBUILD, replace(REBUILD, source=other))
    assert find_regressions(approved, replace(current, loss_at_most=REBUILD.loss_at_most + 7))


@pytest.mark.parametrize(
    ("plan", "names", "moved", "had_leader", "reason"),
    [
        (REBUILD, ["m3"], False, False, ""),
        (REBUILD, ["m3"], True, False, ""),
        (REBUILD, ["m1"], True, True, ""),
        (REBUILD, ["m1", "m3"], False, False, "not a majority"),
        (START, ["m3"], True, False, ""),
        (START, ["m1"], True, True, "not a majority"),
    ],
)
def test_majority_of_the_members_to_start_must_remain(
    plan: Plan, names: list[str], moved: bool, had_leader: bool, reason: str
) -> None:
    """Members that the plan leaves fenced do not count."""
    blocker = skip_blocker(plan, [host(plan, name) for name in names], moved=moved, established=had_leader)
    assert reason in blocker
    assert bool(blocker) == bool(reason)


def test_initial_quorum_cannot_be_skipped_between_moving_data_and_the_election() -> None:
    """Any of its members may have the most up-to-date WAL."""
    members = tuple(replace(member, role="start") for member in START.members)
    plan = replace(START, members=members, first=("m1", "m2"))
    assert "most up-to-date WAL" in skip_blocker(plan, [host(plan, "m1")], moved=True, established=False)
    assert skip_blocker(plan, [host(plan, "m1")], moved=True, established=True) == ""
    assert skip_blocker(plan, [host(plan, "m1")], moved=False, established=False) == "", "the re-survey will decide"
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
    """The new initial quorum must have the most up-to-date WAL. Step IDs stay the same, to match the journal."""
    members = tuple(replace(member, role="start") for member in START.members)
    plan = replace(START, members=members, first=("m1", "m2"), highest=highest, spares=spares)
    plan, gone = recover.with_phases(plan, recover.START), {host(plan, lost): "hardware failure"}
    assert bool(skip_blocker(plan, gone, moved=True, established=False)) == (first is None)
    reduced = skip_hosts(plan, gone)
    starts = next(phase for phase in reduced.phases if phase.steps[0].kind == "start")
    assert tuple(step.member for step in starts.steps) == reduced.first == (first or plan.first)
    assert {step for phase in reduced.phases for step in phase.steps} == {
        step for phase in plan.phases for step in phase.steps
    }
    assert skip_hosts(reduced, gone) == reduced


@pytest.mark.parametrize(
    ("of", "down", "gone", "votes", "reason"),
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
def test_replacement_needs_a_majority_of_the_voters(
    of: int, down: list[int], gone: str, votes: bool, reason: str
) -> None:
    """The voters include members that were already down, but not the new member until it is promoted."""
    plan = replacement(of=of, down=down)
    blocker = skip_blocker(plan, [host(plan, gone)], moved=True, established=votes)
    assert reason in blocker
    assert bool(blocker) == bool(reason)
