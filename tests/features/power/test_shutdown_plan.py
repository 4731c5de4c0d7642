"""Shutdown planning: risks, step order and the shutdown record."""

from dataclasses import replace

import pytest

from requorum.base.errors import Refused
from requorum.features.power.plans import shutdown
from requorum.plans.choices import NO_EXCLUSIONS, Exclusions
from requorum.plans.model import PlanHost, PowerSettings
from requorum.plans.outage import services_stopped_by
from requorum.plans.skip_host import skip_blocker, skip_hosts
from requorum.runs.support.disk_probe import SPARE_BYTES
from requorum.survey.evidence.model import Certificate
from requorum.verdict.checks.certificates import default_expiry_cutoff, expiry_warnings
from requorum.verdict.decide import decide
from tests.helpers.clusters import (
    EXPIRED,
    KUBELET,
    UNKNOWN,
    cluster,
    damaged,
    host,
    record_of,
    recorded,
    serving,
    steps,
    stopped,
    unreachable,
    warnings,
)
from tests.helpers.evidence import peers, voters

SERVING = [serving(n) for n in (1, 2, 3)]
STOPPED = [stopped(n) for n in (1, 2, 3)]
QUORUM = SERVING[:2]
RECORD = record_of(*STOPPED)
CONTROL_PLANE = [
    host("host1", services=(KUBELET,)),
    host("cp", "kube-scheduler", "kube-apiserver", roles=("control-plane",), services=(KUBELET,)),
]


def plan_for(surveyed, ran=(), **options):
    verdict = decide(surveyed)
    risks = list(shutdown.find_risks(surveyed, verdict, NO_EXCLUSIONS))
    return shutdown.shutdown_plan(
        surveyed, verdict, PowerSettings(**options), risks, run="r1", bin_dir="/opt", stopped_units=ran
    )


def test_etcd_stops_after_the_backup_and_before_the_record_is_written():
    plan = plan_for(cluster(*SERVING))
    assert steps(plan) == ["lock m1 m2 m3", "back up", "settle", "stop etcd", "certify", "unlock m1 m2 m3"]
    assert (plan.kind, plan.power.serial, warnings(plan)) == ("shutdown", 1, [])


@pytest.mark.parametrize(
    ("options", "before", "after"),
    [
        ({}, [], []),
        ({"cordon": True, "drain": 60}, ["cordon", "drain"], []),
        ({"hold": True}, [], ["stop services host1 cp"]),
    ],
)
def test_kubernetes_stops_before_etcd(options, before, after):
    plan = plan_for(cluster(*SERVING, hosts=CONTROL_PLANE), **options)
    clients = ["stop controllers cp", "stop apiservers cp", "stop kubelets host1 cp"]
    assert steps(plan)[1:-2] == ["back up", *before, *clients, *after, "settle", "stop etcd"]


@pytest.mark.parametrize(
    ("surveyed", "risk"),
    [
        (cluster(*QUORUM, stopped(3)), ("cluster-unhealthy", "")),
        (cluster(*QUORUM, unreachable(3)), ("cluster-unhealthy", "")),
        (cluster(*QUORUM), ("member-not-stopped", "m3")),
        (cluster(*QUORUM, serving(3, deployment=UNKNOWN)), ("member-not-stopped", "m3")),
        (cluster(*SERVING, hosts=[host("cp", unreachable="no route")]), ("host-not-stopped", "cp")),
        (cluster(*SERVING, hosts=[host("cp", fault="no runtime")]), ("host-not-stopped", "cp")),
        (cluster(*QUORUM, serving(3, place={"free": SPARE_BYTES})), ("no-space", "host3")),
        (cluster(*QUORUM, serving(3, certificates=(EXPIRED,))), ("danger-found", "m3")),
        (cluster(serving(1), serving(2, log=damaged(2).log)), ("restart-would-fail", "m2")),
    ],
)
def test_risk_refuses_the_shutdown_and_is_a_warning_when_forced(surveyed, risk):
    with pytest.raises(Refused) as caught:
        plan_for(surveyed)
    assert caught.value.code == "shutdown-unsafe"
    assert risk in warnings(plan_for(surveyed, force=True))


def test_force_needs_a_member_that_can_be_stopped():
    with pytest.raises(Refused) as caught:
        plan_for(cluster(*(serving(n, deployment=UNKNOWN) for n in (1, 2, 3))), force=True)
    assert caught.value.code == "shutdown-unsafe"


@pytest.mark.parametrize(("off", "expected"), [((), ["m3"]), (("m3",), [])])
def test_member_that_is_powered_off_need_not_be_stopped(off, expected):
    surveyed = cluster(*QUORUM)
    reasons = shutdown.find_risks(surveyed, decide(surveyed), Exclusions(powered_off=off))
    assert [reason.subject for reason in reasons if reason.code == "member-not-stopped"] == expected


@pytest.mark.parametrize("members", [STOPPED, [*QUORUM, serving(3, place={"free": 0})]], ids=["no leader", "no space"])
def test_forced_shutdown_skips_a_backup_that_cannot_succeed(members):
    assert steps(plan_for(cluster(*members), force=True))[1:-1] == ["settle", "stop etcd", "certify"]


def test_forced_shutdown_lists_the_hosts_that_it_cannot_stop():
    plan = plan_for(
        cluster(*QUORUM, serving(3, deployment=UNKNOWN), hosts=[host("cp", fault="no runtime")]), force=True
    )
    assert (steps(plan)[0], plan.power.not_stopped) == ("lock m1 m2", ("cp", "host3"))


@pytest.mark.parametrize(
    "first", [stopped(1), serving(1, live={"learner": True}, log={"voter_sets": voters((0, (2, 3)), learners=(1,))})]
)
def test_cluster_requests_go_to_a_serving_voter(first):
    assert plan_for(cluster(first, *SERVING[1:]), force=True).speaker.name == "m2"


@pytest.mark.parametrize("ran", [(), ("cp: kubelet.service",)])
def test_repeated_shutdown_remembers_the_units_that_the_first_one_stopped(ran):
    idle = replace(KUBELET, active="inactive", wanted=False)
    plan = plan_for(cluster(*SERVING, hosts=[host("cp", "kube-apiserver", services=(idle,))]), ran)
    assert services_stopped_by(plan) == ("cp: kube-apiserver", *ran)


def test_shutdown_continues_without_a_majority_and_warns_of_each_lost_host():
    plan, gone = plan_for(cluster(*SERVING)), {"host2": "no route", "host3": "no route"}
    assert not skip_blocker(plan, gone, moved=False, established=False)
    assert warnings(skip_hosts(plan, gone)) == [("host-not-stopped", "host2"), ("host-not-stopped", "host3")]


@pytest.mark.parametrize(
    ("third", "codes"),
    [
        (serving(3), []),
        (serving(3, peers(1, 2, 3, 4, learners=[4])), ["member-change-in-progress"]),
        (serving(3, (*peers(1, 2, 3), replace(peers(4)[0], name=""))), ["member-change-in-progress"]),
        (serving(3, live={"version": "3.6.0"}), ["upgrade-in-progress"]),
    ],
)
def test_unfinished_maintenance_is_reported(third, codes):
    assert [reason.code for reason in shutdown.pending_changes(cluster(*QUORUM, third))] == codes


def test_each_host_with_a_certificate_that_expires_soon_is_reported_once():
    tomorrow, next_year = (Certificate(path="/pki/a.crt", not_after=days * 86400) for days in (1, 365))
    certificates = {"a": [next_year], "b": [next_year, tomorrow, EXPIRED], "c": [replace(EXPIRED, fault="not PEM")]}
    assert [reason.key for reason in expiry_warnings(certificates, default_expiry_cutoff(0))] == [
        ("certificate-expiring", "b"),
        ("certificate-expiring", "c"),
    ]


def test_poweroff_is_refused_while_another_cluster_runs_on_the_hosts():
    assert shutdown.check_other_clusters({}, PowerSettings(poweroff=True)) == ()
    with pytest.raises(Refused) as caught:
        shutdown.check_other_clusters({"events": ["host1"]}, PowerSettings(poweroff=True))
    assert caught.value.code == "neighbor-running"


@pytest.mark.parametrize("power", [PowerSettings(), PowerSettings(poweroff=True, force=True)])
def test_another_cluster_on_the_hosts_is_a_warning(power):
    reasons = shutdown.check_other_clusters({"events": ["host1"]}, power)
    assert [reason.key for reason in reasons] == [("cluster-not-stopped", "events")]


@pytest.mark.parametrize(
    ("skipped", "shared", "warned"), [((), (), []), (["events"], ("cp", "host1"), [("cluster-not-stopped", "")])]
)
def test_only_the_last_of_several_clusters_releases_the_hosts(skipped, shared, warned):
    plan = plan_for(cluster(*SERVING, hosts=CONTROL_PLANE), poweroff=True)
    first, last = shutdown.sequence_plans([plan, plan], skipped)
    assert (first.power.poweroff, first.power.shared) == (False, ("cp", "host1"))
    assert (last.power.poweroff, last.power.shared, warnings(last)) == (True, shared, warned)


def test_workers_power_off_first_and_etcd_hosts_last():
    plan = plan_for(cluster(*SERVING, hosts=CONTROL_PLANE), workers=(PlanHost(name="w1"),))
    assert shutdown.power_off_groups(plan) == [["w1"], ["cp"], ["host1"]]


@pytest.mark.parametrize("option", [{"drain": 60}, {"poweroff": True}])
def test_each_destructive_option_adds_a_line_to_the_confirmation(option):
    plain, extended = (
        shutdown.announcement(plan_for(cluster(*SERVING, hosts=CONTROL_PLANE), **options)).splitlines()
        for options in ({}, option)
    )
    assert extended[:-1] == plain


@pytest.mark.parametrize(
    ("surveyed", "hold", "down"),
    [
        pytest.param(recorded(RECORD, *STOPPED), False, True, id="as recorded"),
        pytest.param(recorded(RECORD, *STOPPED[:2], unreachable(3)), False, True, id="one host is off"),
        pytest.param(recorded(replace(RECORD, held=True), *STOPPED), True, True, id="held"),
        pytest.param(recorded(RECORD, *STOPPED), True, False, id="not yet held"),
        pytest.param(cluster(*STOPPED), False, False, id="no record"),
        pytest.param(recorded(RECORD, *STOPPED[:2], serving(3)), False, False, id="etcd runs"),
        pytest.param(recorded(RECORD, *STOPPED[:2], stopped(3, 101)), False, False, id="etcd ran since"),
        pytest.param(recorded(RECORD, *STOPPED, hosts=CONTROL_PLANE), False, False, id="kubelet runs"),
    ],
)
def test_shutdown_is_complete_only_if_nothing_ran_since(surveyed, hold, down):
    assert shutdown.is_shut_down(surveyed, PowerSettings(hold=hold)) is down


@pytest.mark.parametrize(
    ("members", "has_caveats"),
    [
        pytest.param(STOPPED, False, id="identical disks"),
        pytest.param([*STOPPED[:2], stopped(3, 99)], True, id="shorter WAL"),
        pytest.param([*STOPPED[:2], damaged(3)], True, id="one damaged WAL"),
        pytest.param([damaged(n) for n in (1, 2, 3)], True, id="all WALs damaged"),
        pytest.param([*STOPPED[:2], stopped(3, db={"checked": UNKNOWN})], True, id="db not verified"),
        pytest.param(STOPPED[:2], True, id="disk not read"),
    ],
)
def test_record_has_caveats_unless_all_disks_are_intact_and_in_sync(members, has_caveats):
    surveyed = cluster(*members)
    assert any(shutdown.record_caveats(surveyed, decide(surveyed))) is has_caveats


@pytest.mark.parametrize(
    ("third", "bound"),
    [
        pytest.param(serving(3), ["m1", "m2", "m3"], id="same member"),
        pytest.param(serving(3, live={"member_id": 9}), ["m1", "m2"], id="replaced"),
        pytest.param(serving(3, live={"member_id": 9, "revision": 5}), ["m1", "m2", "m3"], id="replaced, lost data"),
    ],
)
def test_open_record_still_covers_every_member_that_was_not_replaced(third, bound):
    power = plan_for(recorded(RECORD, *QUORUM, third), force=True).power
    assert (power.serial, [disk.member for disk in power.certificate.disks]) == (2, bound)


def test_second_shutdown_does_not_accept_a_rolled_back_disk():
    now = [stopped(1, 101), stopped(3, 95)]
    new_record = record_of(*now)
    assert shutdown.merge_records(None, new_record, cluster(*now)) == new_record
    merged = shutdown.merge_records(RECORD, new_record, cluster(*now))
    assert {disk.member: disk.index for disk in merged.disks} == {"m1": 101, "m2": 100, "m3": 100}
    assert len(merged.doubts) == 1


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({}, ("old", 100, ("/old.db",))),
        ({"revision": 101}, ("old", 100, ())),
        ({"hash": "new", "hash_revision": 101, "snapshots": ("/new.db",)}, ("new", 101, ("/new.db",))),
    ],
)
def test_second_shutdown_keeps_the_facts_that_are_still_true(fields, expected):
    before = replace(RECORD, hash="old", hash_revision=100, snapshots=("/old.db",), cordoned=("w1",))
    merged = shutdown.merge_records(before, replace(RECORD, **fields), cluster(*STOPPED))
    assert (merged.hash, merged.hash_revision, merged.snapshots) == expected
    assert (merged.cordoned, merged.doubts) == (("w1",), ())
