"""Starting a cluster: which members may start unchanged, and in what order."""

from dataclasses import replace

import pytest

from requorum.features.power.plans import startup
from requorum.plans import obstacles
from requorum.plans.model import PowerSettings
from requorum.verdict.decide import decide
from tests.helpers.clusters import (
    EXPIRED,
    HAZARD,
    KUBELET,
    POD,
    RUNNING,
    UNKNOWN,
    cluster,
    damaged,
    host,
    record_of,
    recorded,
    serving,
    steps,
    stopped,
    warnings,
)
from tests.helpers.evidence import GONE, db

ALL = ("m1", "m2", "m3")
STOPPED = [stopped(n) for n in (1, 2, 3)]
TWO = STOPPED[:2]
QUORUM = [serving(1), serving(2)]
RECORD = record_of(*STOPPED)
CLOSED = replace(RECORD, closed_by="r0-on")
WITH_AUTH = [stopped(n, db=db(90, auth=True)) for n in (1, 2, 3)]
UNEVEN_AUTH = [*WITH_AUTH[:2], stopped(3, 99, db=db(90, auth=True))]
PODS = [stopped(n, deployment=POD) for n in (1, 2, 3)]
NODES = [host(f"host{n}", "kube-apiserver", services=(KUBELET,)) for n in (1, 2, 3)]


def fenced(by):
    return stopped(3, deployment={"fenced_by": by})


def decision_for(surveyed, *, interrupted=False, forced=False):
    return startup.decide(surveyed, decide(surveyed), interrupted=interrupted, forced=forced)


def plan_for(surveyed, **options):
    decision = decision_for(surveyed)
    assert decision.action == "start"
    return startup.startup_plan(
        surveyed, decide(surveyed), decision, PowerSettings(**options), run="r1", bin_dir="/opt", stopped_units=()
    )


@pytest.mark.parametrize(
    ("surveyed", "action"),
    [
        pytest.param(recorded(RECORD, *STOPPED), "start", id="as recorded"),
        pytest.param(recorded(RECORD, *TWO, fenced("r0-off")), "start", id="held by the shutdown"),
        pytest.param(recorded(RECORD, *WITH_AUTH), "start", id="authentication"),
        pytest.param(cluster(*STOPPED), "recover", id="no record"),
        pytest.param(recorded(CLOSED, *STOPPED), "recover", id="closed record"),
        pytest.param(recorded(RECORD, *TWO, stopped(3, 101)), "recover", id="ran since"),
        pytest.param(recorded(RECORD, *TWO, fenced("r0")), "recover", id="fenced by a recovery"),
        pytest.param(recorded(RECORD, *TWO, fenced("fence-1")), "refuse", id="fenced manually"),
        pytest.param(recorded(RECORD, *TWO, stopped(3, 95)), "refuse", id="rolled back"),
        pytest.param(recorded(RECORD, *TWO, damaged(3)), "refuse", id="damaged since"),
        pytest.param(recorded(RECORD, *TWO, stopped(3, db=GONE, log=GONE, tail=GONE)), "refuse", id="wiped"),
        pytest.param(recorded(RECORD, stopped(1)), "refuse", id="minority"),
        pytest.param(recorded(record_of(*UNEVEN_AUTH), *UNEVEN_AUTH), "start", id="authentication, uneven WALs"),
        pytest.param(recorded(RECORD, *QUORUM, serving(3, live={"revision": 89})), "refuse", id="serves older data"),
        pytest.param(cluster(*map(damaged, (1, 2, 3))), "refuse", id="needs a rebuild"),
    ],
)
def test_members_start_directly_only_from_the_recorded_disks(surveyed, action):
    decision = decision_for(surveyed)
    assert (decision.action, decision.start) == (action, ALL if action == "start" else ())


@pytest.mark.parametrize("option", ["interrupted", "forced"])
@pytest.mark.parametrize(
    ("third", "action"), [(stopped(3), "start"), (damaged(3), "recover"), (fenced("fence-1"), "refuse")]
)
def test_start_without_a_record_needs_intact_unfenced_disks(option, third, action):
    assert decision_for(cluster(*TWO, third), **{option: True}).action == action


@pytest.mark.parametrize(
    "surveyed",
    [
        pytest.param(cluster(*QUORUM, damaged(3)), id="damaged"),
        pytest.param(cluster(*QUORUM, stopped(3, deployment=UNKNOWN)), id="unknown deployment"),
        pytest.param(cluster(*QUORUM, fenced("fence-1")), id="fenced manually"),
        pytest.param(cluster(*QUORUM, fenced("r0")), id="fenced by a recovery"),
        pytest.param(cluster(*QUORUM, stopped(3, log={"member_id": 9})), id="unknown member id"),
        pytest.param(recorded(RECORD, *QUORUM, stopped(3, 95)), id="rolled back"),
        pytest.param(recorded(CLOSED, *QUORUM, stopped(3, 95)), id="rolled back, closed record"),
    ],
)
def test_unfit_member_does_not_join_a_serving_quorum(surveyed):
    plan = plan_for(replace(surveyed, hosts=tuple(NODES)))
    assert steps(plan)[:3] == ["lock m1 m2", "prove return", "start services host1 host2"]
    assert warnings(plan) == [("member-not-started", "m3")]


@pytest.mark.parametrize(
    ("surveyed", "starts"),
    [
        pytest.param(recorded(RECORD, *STOPPED), ["switch on m1 m2 m3"], id="WALs in sync"),
        pytest.param(
            recorded(record_of(stopped(1, 99), *STOPPED[1:]), stopped(1, 99), *STOPPED[1:]),
            ["switch on m2 m3", "wait for a leader", "switch on m1"],
            id="the shortest WAL waits for a leader",
        ),
        pytest.param(cluster(*QUORUM, stopped(3)), ["switch on m3"], id="quorum serves"),
        pytest.param(
            cluster(*QUORUM, serving(3, deployment={"fenced_by": "r0-off"})),
            ["switch on m3"],
            id="fence of an interrupted shutdown",
        ),
    ],
)
def test_most_up_to_date_members_start_first(surveyed, starts):
    after = ["prove return", "uncordon", "wait for workloads", "unlock m1 m2 m3"]
    assert steps(plan_for(surveyed)) == ["lock m1 m2 m3", *starts, *after]


@pytest.mark.parametrize(("etcd_only", "services"), [(False, ["start services host1 host2 host3"]), (True, [])])
def test_control_plane_stays_down_until_etcd_is_verified(etcd_only, services):
    assert steps(plan_for(recorded(RECORD, *PODS, hosts=NODES), etcd_only=etcd_only))[1:-1] == [
        "pin images host1 host2 host3",
        "stop services host1 host2 host3",
        "switch on m1 m2 m3",
        "prove return",
        *services,
        "uncordon",
        "wait for workloads",
        "unpin images host1 host2 host3",
    ]


def test_startup_must_reach_the_recorded_revision():
    record = replace(RECORD, revision=120)
    plan = plan_for(recorded(record, *STOPPED))
    assert (plan.least_revision, plan.power.certificate) == (120, record)


def test_missing_copy_of_the_record_is_a_warning():
    plan = plan_for(cluster(*recorded(RECORD, *TWO).members, stopped(3)))
    assert warnings(plan) == [("shutdown-record-ignored", "")]


@pytest.mark.parametrize(
    ("surveyed", "waits"),
    [
        pytest.param(cluster(*PODS, hosts=NODES[:2]), True, id="two kubelets"),
        pytest.param(cluster(stopped(1, process=RUNNING), stopped(2, process=RUNNING), stopped(3)), True, id="two run"),
        pytest.param(cluster(*PODS, hosts=NODES[:1]), False, id="one kubelet"),
        pytest.param(cluster(*STOPPED, hosts=NODES), False, id="no static pods"),
        pytest.param(cluster(*(damaged(n, deployment=POD) for n in (1, 2, 3)), hosts=NODES), False, id="damaged"),
        pytest.param(cluster(*QUORUM, stopped(3)), False, id="already serving"),
    ],
)
def test_startup_waits_only_for_a_majority_that_is_starting_by_itself(surveyed, waits):
    assert startup.is_starting_up(surveyed) is waits


def test_clocks_that_are_far_off_or_before_the_shutdown_are_wrong():
    record = record_of(*(stopped(n, clock=5000) for n in (1, 2, 3)))
    members = [stopped(n, clock=clock) for n, clock in enumerate((9000, 4700, 4699), 1)]
    hosts = [host("ahead", clock_ahead=301), host("behind", clock_ahead=-301), host("near", clock_ahead=300)]
    assert set(startup.wrong_clocks(recorded(record, *members, hosts=hosts))) == {"ahead", "behind", "host3"}


@pytest.mark.parametrize(
    "parts",
    [
        {"config": {"hazards": (HAZARD,)}},
        {"tools": {"version": "3.4.23"}},
        {"deployment": UNKNOWN},
    ],
    ids=lambda parts: next(iter(parts)),
)
def test_blocker_applies_only_to_members_that_will_start(parts):
    surveyed = cluster(*TWO, stopped(3, **parts))
    assert len(list(startup.start_blockers(surveyed, ALL))) == 1
    assert list(startup.start_blockers(surveyed, ALL[:2])) == []


@pytest.mark.parametrize(
    "parts", [{"certificates": (EXPIRED,)}, {"unresolved": ("10.0.0.3",)}], ids=lambda it: next(iter(it))
)
def test_failed_start_check_applies_only_to_members_that_will_start(parts):
    verdict = decide(cluster(*TWO, stopped(3, **parts)))
    assert len(obstacles.of_members(verdict, ALL)) == 1
    assert obstacles.of_members(verdict, ALL[:2]) == []


def test_startup_needs_one_member_with_a_known_deployment():
    assert any(startup.start_blockers(cluster(*(serving(n, deployment=UNKNOWN) for n in (1, 2, 3))), ()))
