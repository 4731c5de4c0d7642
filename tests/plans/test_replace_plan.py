"""Replacing a member: the order of the steps, and the refusals that protect the quorum and the data."""

from dataclasses import replace

import pytest

from requorum.base.errors import RequorumError
from requorum.operations.health import health
from requorum.plans.choices import Exclusions
from requorum.plans.replace import replace_plan
from requorum.plans.skip_host import skip_blocker, skip_hosts
from requorum.verdict.decide import decide
from tests.helpers.clusters import (
    HAZARD,
    POD,
    UNKNOWN,
    cluster,
    damaged,
    host,
    serving,
    steps,
    stopped,
    unreachable,
    warnings,
)
from tests.helpers.evidence import GONE, alive, db, peers, url

QUORUM = (serving(1), serving(2))
SPARE = stopped(4, db=GONE, log=GONE, tail=GONE)
WITH_LEARNER = peers(1, 2, 3, 4, learners=[4])
STEPS = [
    "lock m1 m2 m3",
    "save snapshot",
    "finish snapshot",
    "fence m3",
    "preflight m3",
    "the operator's word",
    "remove member",
    "set aside m3",
    "add learner",
    "configure m3",
    "start m3",
    "promote",
    "prove",
    "unlock m1 m2 m3",
]


def plan_for(*members, hosts=(), **options):
    surveyed = cluster(*members, hosts=hosts)
    return replace_plan(surveyed, decide(surveyed), "m3", run="r1", bin_dir="/opt", **options)


def hashed(*digests, errors=("alarm:CORRUPT",)):
    return [serving(n, live={"hash": digest, "errors": errors}) for n, digest in enumerate(digests, 1)]


@pytest.mark.parametrize(
    "third",
    [
        pytest.param(damaged(3), id="damaged WAL"),
        pytest.param(stopped(3, log=GONE, tail=GONE), id="no WAL"),
        pytest.param(stopped(3, db=GONE, tail=GONE), id="no db"),
        pytest.param(stopped(3, db=db(90, faults=1), tail=GONE), id="damaged db"),
    ],
)
def test_snapshot_and_confirmation_precede_any_change(third):
    plan = plan_for(*QUORUM, third)
    assert steps(plan) == STEPS
    assert (plan.replaces, plan.replaced.name, plan.least_revision) == (3, "m3", 100)


@pytest.mark.parametrize(
    ("members", "code"),
    [
        ((stopped(1), stopped(2), stopped(3)), "members-unknown"),
        ((serving(1, ()), serving(2, ()), damaged(3)), "members-unknown"),
        ((serving(1, (), db=db(90, auth=True)), serving(2, ()), damaged(3)), "members-unknown"),
        ((serving(1), stopped(2), damaged(3)), "no-quorum"),
        ((serving(1), stopped(2), serving(3)), "member-healthy"),
        ((serving(1), stopped(2), serving(3, log=damaged(3).log)), "quorum-at-risk"),
        ((serving(1), serving(2, live={"learner": True}), damaged(3)), "no-quorum"),
        ((serving(1, WITH_LEARNER), serving(2, WITH_LEARNER), damaged(3)), "learner-exists"),
        ((*QUORUM, stopped(3, 5000)), "stopped-disk-ahead"),
        ((serving(1), serving(2, place=UNKNOWN), damaged(3)), "layout-unknown"),
        ((serving(1), serving(2, config=UNKNOWN), damaged(3)), "config-unknown"),
        ((serving(1), serving(2, deployment=UNKNOWN), damaged(3)), "deployment-unknown"),
        ((*QUORUM, unreachable(3)), "target-unusable"),
        ((*QUORUM, damaged(3, config=UNKNOWN)), "target-unusable"),
        ((*QUORUM, damaged(3, place=UNKNOWN)), "target-unusable"),
        ((*QUORUM, damaged(3, place={"obstacle": "read-only"})), "layout-obstacle"),
        ((*QUORUM, damaged(3, place={"wal_fixed": True})), "layout-obstacle"),
        ((*QUORUM, damaged(3, config={"hazards": (HAZARD,)})), "hazardous-setting"),
    ],
)
def test_unsafe_replacement_is_refused(members, code):
    with pytest.raises(RequorumError) as caught:
        plan_for(*members)
    assert (caught.value.code, caught.value.exit_code) == (code, 4)


@pytest.mark.parametrize(
    ("others", "new_host", "code", "exit_code"),
    [
        ((SPARE,), "", "not-a-member", 2),
        ((SPARE,), "host9", "usage", 2),
        ((replace(SPARE, live=alive(4, leader=0, cluster=7)),), "host4", "member-running", 4),
        ((unreachable(3), SPARE), "host4", "member-unreachable", 4),
    ],
)
def test_move_to_another_host_is_refused(others, new_host, code, exit_code):
    with pytest.raises(RequorumError) as caught:
        plan_for(*QUORUM, *others, new_host=new_host)
    assert (caught.value.code, caught.value.exit_code) == (code, exit_code)


@pytest.mark.parametrize("old", [(), (unreachable(3),)], ids=["not surveyed", "unreachable"])
def test_another_host_replaces_a_member_that_is_powered_off(old):
    plan = plan_for(*QUORUM, *old, SPARE, new_host="host4", exclusions=Exclusions(powered_off=("m3",)))
    assert steps(plan) == [step.replace("m3", "m4") for step in STEPS]
    assert plan.replaces == 3
    assert plan.initial_cluster == ",".join(f"m{n}={url(n)}" for n in (1, 2, 4))
    assert ("initial-cluster-outdated", "m3") in warnings(plan)


@pytest.mark.parametrize(
    ("listed", "removed"),
    [
        pytest.param(peers(1, 2), 0, id="already removed"),
        pytest.param(peers(1, 2, 3, learners=[3]), 3, id="its own learner"),
        pytest.param((*peers(1, 2), replace(peers(3)[0], name="")), 3, id="added but never started"),
        pytest.param((*peers(1, 2), replace(peers(3, learners=[3])[0], name="")), 3, id="its unstarted learner"),
        pytest.param((*peers(1, 2), replace(peers(3)[0], name="former")), 3, id="renamed"),
    ],
)
def test_replacement_completes_a_partial_member_change(listed, removed):
    plan = plan_for(serving(1, listed), serving(2, listed), damaged(3))
    assert plan.replaces == removed
    assert steps(plan) == [step for step in STEPS if removed or step != "remove member"]


@pytest.mark.parametrize(
    ("listed", "up", "down", "new_host"),
    [
        pytest.param((1, 2, 3, 4, 5), (1, 2, 5), (damaged(3), stopped(4)), "host4", id="host of a stopped voter"),
        pytest.param((1, 2, 3), (1, 2), (damaged(3),), "host1", id="host of a running voter"),
        pytest.param((1, 2, 4), (1, 2), (stopped(4),), "host4", id="the same, and m3 was removed"),
        pytest.param((1, 2, 4), (1, 2, 4), (damaged(3, config={"peer_urls": (url(2),)}),), "", id="copied URL"),
        pytest.param((1, 2, 3), (1, 2), (damaged(3, config={"peer_urls": (url(2),)}),), "", id="copied URL, listed"),
    ],
)
def test_no_other_member_is_removed_or_set_aside(listed, up, down, new_host):
    with pytest.raises(RequorumError) as caught:
        plan_for(*(serving(n, peers(*listed)) for n in up), *down, new_host=new_host)
    assert (caught.value.code, caught.value.exit_code) == ("target-is-member", 4)


@pytest.mark.parametrize("size", [3, 5])
def test_name_published_by_a_copied_disk_does_not_remove_the_original(size):
    listed = tuple(replace(peer, name="m3") if peer.id == 2 else peer for peer in peers(*range(1, size + 1)))
    plan = plan_for(*(damaged(3) if peer.id == 3 else serving(peer.id, listed) for peer in listed))
    assert plan.replaces == 3
    assert sorted(plan.initial_cluster.split(",")) == [f"m{peer.id}={url(peer.id)}" for peer in listed]


def test_check_reports_a_name_published_by_a_copied_disk():
    listed = tuple(replace(peer, name="m3") if peer.id == 2 else peer for peer in peers(1, 2, 3))
    found = health.findings(cluster(*(serving(n, listed) for n in (1, 2, 3))))
    assert [finding.subject for finding in found if finding.code == "unlisted-member"] == ["m2"]


def test_member_list_comes_from_any_member_that_reports_it():
    assert plan_for(serving(1, ()), serving(2), damaged(3)).replaces == 3


def test_serving_member_is_replaced_if_a_majority_shows_it_corrupt():
    assert plan_for(*hashed("a 90 0", "a 90 0", "b 90 0")).replaces == 3


@pytest.mark.parametrize(
    "members",
    [
        pytest.param(hashed("a 90 0", "a 90 0", "b 90 0", errors=()), id="no alarm"),
        pytest.param(hashed("a 90 0", "b 90 0", "b 90 0"), id="in the majority"),
        pytest.param(hashed("a 90 0", "b 90 0", "c 90 0"), id="no majority"),
        pytest.param(hashed("a 90 0", "a 90 0", "b 95 0"), id="hashed at another revision"),
    ],
)
def test_serving_member_is_kept_without_proof_of_corruption(members):
    with pytest.raises(RequorumError) as caught:
        plan_for(*members)
    assert caught.value.code == "member-healthy"


def test_reinstalled_kubeadm_host_is_only_removed():
    pods = [serving(n, deployment=POD) for n in (1, 2)]
    hosts = [host("host1", "kube-apiserver"), host("host3", "kube-apiserver")]
    plan = plan_for(*pods, stopped(3, absent=True, db=GONE, log=GONE, tail=GONE), hosts=hosts)
    assert steps(plan) == [
        "lock m1 m2",
        "save snapshot",
        "finish snapshot",
        "the operator's word",
        "remove member",
        "prove",
        "unlock m1 m2",
    ]
    assert (plan.replaces, warnings(plan)) == (3, [("member-removed-only", "m3")])
    assert "`requorum member join host3`" in plan.warnings[0]
    assert [it.name for it in plan.hosts] == ["host1"]


@pytest.mark.parametrize(("size", "two_left"), [(3, True), (5, False)])
def test_member_of_a_host_that_is_gone_is_only_removed(size, two_left):
    numbers = range(1, size + 1)
    plan = plan_for(
        *(serving(n, peers(*numbers)) for n in numbers if n != 3), exclusions=Exclusions(powered_off=("m3",))
    )
    assert (plan.lost, plan.replaces, warnings(plan)) == ("m3", 3, [("member-removed-only", "m3")])
    assert ("2 voters" in plan.warnings[0]) == two_left


def test_blank_host_of_an_unknown_installer_keeps_its_member():
    with pytest.raises(RequorumError) as caught:
        plan_for(*QUORUM, stopped(3, absent=True, db=GONE, log=GONE, tail=GONE))
    assert caught.value.code == "target-unusable"
    assert "/etc/m1.yaml" in caught.value.hint


def test_lost_kubeadm_member_is_not_removed_twice():
    with pytest.raises(RequorumError) as caught:
        plan_for(*(serving(n, peers(1, 2), deployment=POD) for n in (1, 2)), exclusions=Exclusions(powered_off=("m3",)))
    assert (caught.value.code, caught.value.exit_code) == ("not-a-member", 4)


def test_run_continues_without_the_new_host_only_after_promotion():
    plan = plan_for(*QUORUM, damaged(3))
    assert skip_blocker(plan, ["host3"], moved=True, established=False)
    assert not skip_blocker(plan, ["host3"], moved=True, established=True)
    rest = skip_hosts(plan, {"host3": "no route"})
    assert (rest.replaced.name, rest.replaced.role) == ("m3", "left out")
    assert ("member-left-out", "m3") in warnings(rest)


@pytest.mark.parametrize("pids", [(), (7,)])
def test_hint_advises_stopping_a_running_member_that_seems_ahead(pids):
    """A member that replicates but does not respond to clients is read last, so under load it seems to be ahead."""
    third = stopped(3, 5000)
    with pytest.raises(RequorumError) as refused:
        plan_for(*QUORUM, replace(third, process=replace(third.process, pids=pids)))
    assert refused.value.code == "stopped-disk-ahead"
    assert ("Stop it and rerun" in refused.value.hint) == bool(pids)
