"""The start checks refuse only on what is certain, and the verdict names the right cause."""

import os
from dataclasses import replace

import pytest

from requorum.base.errors import Refused
from requorum.deployments.systemd.values import SystemdDeployment
from requorum.deployments.workload.values import WorkloadDeployment
from requorum.hosts.system import container_endings
from requorum.hosts.system.files import free_for_root
from requorum.hosts.system.peer_transfer import PeerTls
from requorum.hosts.workload_target import Target
from requorum.operations.health import readiness
from requorum.plans.choices import Exclusions
from requorum.plans.guidance.actions import Fix
from requorum.plans.recover import make_plan
from requorum.plans.replace import replace_plan
from requorum.survey.evidence.model import Certificate, Ending, Fork, OffHost, Unknown
from requorum.survey.evidence.start import FileSystem, PeerProbe, Preparation, StartFacts, TakenPort
from requorum.survey.readers.start_facts import parse_input_chains
from requorum.verdict.checks.peer_connections import covers
from requorum.verdict.decide import decide
from requorum.verdict.start_checks import START_CHECKS
from tests.helpers import evidence
from tests.helpers.clusters import (
    EXPIRED,
    POD,
    RUNNING,
    action_for,
    changed,
    cluster,
    damaged,
    host,
    serving,
    stopped,
    unreachable,
)
from tests.helpers.evidence import alive, db, log, lost, voters

from .test_verdict import forced_member

ALL = (1, 2, 3)
FOREVER = 1e11
PANIC = Ending(result="failed", exit_status=2, last_fatal_line="panic: something new")
NO_SPACE = Ending(result="failed", exit_status=1, last_fatal_line="failed to preallocate: no space left on device")
CLOSED = StartFacts(closed_paths=("/srv/",))
NO_ADDRESS = StartFacts(missing_addresses=("10.0.0.3",), host_addresses=("10.0.0.9",))
PORT_TAKEN = StartFacts(taken_ports=(TakenPort(address="10.0.0.3", port=2380, pid=7, program="nginx"),))


def disk(member, *, free=1 << 40, inodes=1000, path=""):
    found = FileSystem(path=path or member.data_dir, mount_point="/", free=free, free_inodes=inodes)
    return replace(member, start=StartFacts(file_systems=(found,)))


def prepared(facts, what):
    preparation = Preparation(what=what, setting="ExecStartPre", where="/etc/systemd/system/etcd.service:7")
    return stopped(3, start=replace(facts, preparations=(preparation,)))


def leaderless(number, **parts):
    return stopped(number, process=RUNNING, live=replace(alive(number), leader=0), **parts)


def network(build, outcome, blocked, *, listening=(), own_address=True):
    """Return three members, of which each pair ``(source, target)`` in ``blocked`` fails to connect."""

    def facts(source):
        probes = (
            PeerProbe(
                member=f"m{target}",
                url=f"http://10.0.0.{target}:2380",
                outcome=outcome if (source, target) in blocked else "connected",
            )
            for target in ALL
            if target != source
        )
        address = f"10.0.0.{source}" if own_address else "192.168.0.1"
        return StartFacts(peers=tuple(probes), listening=listening, host_addresses=(address,))

    return cluster(*(build(number, start=facts(number)) for number in ALL))


def with_names(build, *names):
    """Return three members with peer TLS, whose certificates are for ``names``."""
    return cluster(
        *(
            build(
                number,
                config={
                    "peer": PeerTls(ca="/ca", cert="/peer", key="/key"),
                    "peer_urls": (f"https://10.0.0.{number}:2380",),
                },
                certificates=(Certificate(path="/peer", not_after=FOREVER, names=(name,)),),
                start=StartFacts(hostname=f"host{number}", host_addresses=(f"10.0.0.{number}",)),
            )
            for number, name in enumerate(names, 1)
        )
    )


def distrusted(*untrusted_by):
    members = with_names(stopped, "10.0.0.1", "10.0.0.2", "10.0.0.3").members
    return cluster(*(changed(it, start={"untrusted_by": by}) for it, by in zip(members, untrusted_by, strict=True)))


def kubeadm(*certificates, **facts):
    member = stopped(1, deployment=POD, start=StartFacts(kubeadm=True, **facts))
    found = tuple(Certificate(path=path, not_after=not_after) for path, not_after in certificates)
    return cluster(member, stopped(2), stopped(3), hosts=[host("host1", certificates=found)])


def third(member):
    return cluster(stopped(1), stopped(2), member)


EVERY_PAIR = {(source, target) for source in ALL for target in ALL}
INTO_THIRD = {(1, 3), (2, 3)}
WRONG_SERVER_NAME = {
    "config": {"endpoint": "https://10.0.0.3:2379", "server_certificate": "/server"},
    "certificates": (Certificate(path="/server", not_after=FOREVER, names=("localhost",)),),
}
STARTED_EARLY = leaderless(3, deployment=SystemdDeployment(), outdated_urls=("http://localhost:2380",))
KUBELET_PEM = "/var/lib/kubelet/pki/kubelet-client-current.pem"
CASES = {
    "address gone": ("address-not-local", "danger", third(stopped(3, start=NO_ADDRESS))),
    "port taken": ("port-in-use", "danger", third(stopped(3, start=PORT_TAKEN))),
    "closed parent": ("path-denied", "danger", third(stopped(3, start=CLOSED))),
    "former proxy": ("proxy-dir", "danger", third(stopped(3, start=StartFacts(has_proxy_dir=True)))),
    "not measured": ("start-not-checked", "warning", third(stopped(3, start=StartFacts(unmeasured="timed out")))),
    "no inodes": ("no-inodes", "danger", third(disk(stopped(3), inodes=0))),
    "few inodes": ("no-inodes", "warning", third(disk(stopped(3), inodes=8))),
    "inodes without a limit": ("no-inodes", None, third(disk(stopped(3), inodes=None))),
    "data disk full": ("disk-full", "warning", third(disk(stopped(3), free=0))),
    "failed on a full disk": ("disk-full", "danger", third(disk(stopped(3, ending=Ending(result="failed")), free=0))),
    "data disk nearly full": ("disk-full", "warning", third(disk(stopped(3), free=5 << 20))),
    "no room for a segment": ("disk-full", "danger", third(disk(stopped(3, ending=NO_SPACE), free=5 << 20))),
    "address added by the unit": ("address-not-local", "warning", third(prepared(NO_ADDRESS, "ip"))),
    "address gone despite mkdir": ("address-not-local", "danger", third(prepared(NO_ADDRESS, "mkdir"))),
    "closed parent, with capabilities": ("path-denied", "warning", third(prepared(CLOSED, "privileges"))),
    "port taken, with capabilities": ("port-in-use", "danger", third(prepared(PORT_TAKEN, "privileges"))),
    "kubelet's disk nearly full": ("disk-full", None, third(disk(stopped(3), free=5 << 20, path="/var/lib/kubelet"))),
    "kubelet's disk full": ("disk-full", "danger", third(disk(stopped(3), free=0, path="/var/lib/kubelet"))),
    "all dropped": ("peer-unreachable", "danger", network(stopped, "timeout", EVERY_PAIR)),
    "dropped in one direction": ("peer-unreachable", "warning", network(stopped, "timeout", INTO_THIRD)),
    "refused while stopped": ("peer-unreachable", None, network(stopped, "refused", EVERY_PAIR)),
    "refused while listening": (
        "peer-unreachable",
        "danger",
        network(leaderless, "refused", EVERY_PAIR, listening=(2380,)),
    ),
    "stopped behind a proxy": ("peer-unreachable", None, network(stopped, "timeout", EVERY_PAIR, own_address=False)),
    "one certificate for all": ("certificate-name-mismatch", "danger", with_names(stopped, *["10.0.0.1"] * 3)),
    "own name only": ("certificate-name-mismatch", "warning", with_names(stopped, "10.0.0.1", "10.0.0.2", "host3")),
    "all by name only": ("certificate-name-mismatch", "danger", with_names(stopped, "host1", "host2", "host3")),
    "serving anyway": ("certificate-name-mismatch", "warning", with_names(serving, *["10.0.0.1"] * 3)),
    "server certificate": ("certificate-name-mismatch", "warning", third(stopped(3, **WRONG_SERVER_NAME))),
    "one member from another CA": ("certificate-untrusted", "danger", distrusted(("m3",), ("m3",), ("m1", "m2"))),
    "kubelet expired": ("kubelet-certificate-expired", "danger", kubeadm((KUBELET_PEM, 1))),
    "kubelet can bootstrap": (
        "kubelet-certificate-expired",
        "warning",
        kubeadm((KUBELET_PEM, 1), kubelet_can_bootstrap=True),
    ),
    "kubelet.conf is newer": (
        "kubelet-certificate-expired",
        None,
        kubeadm((KUBELET_PEM, 1), ("/kubelet.conf", FOREVER)),
    ),
    "API server expired": ("kubernetes-certificate-expired", "warning", kubeadm(("/pki/apiserver.crt", 1))),
}


def plan(survey, **options):
    return make_plan(survey, decide(survey), run="r1", bin_dir="/opt/etcd", **options)


@pytest.mark.parametrize(("code", "level", "survey"), CASES.values(), ids=CASES)
def test_only_a_certain_failure_is_a_danger(code, level, survey):
    found = [finding for finding in decide(survey).findings if finding.code == code]
    assert {finding.level for finding in found} == ({level} if level else set())
    assert all(finding.evidence and finding.fix for finding in found)
    cause = decide(survey).cause
    assert (cause is not None and cause.code == code) == (level == "danger")


def test_refusal_lists_every_obstacle_and_each_can_be_overridden():
    survey = cluster(stopped(1, certificates=(EXPIRED,)), stopped(2, start=PORT_TAKEN), stopped(3, start=NO_ADDRESS))
    checks = ("address", "port", "certificate-dates")
    for count in range(len(checks)):
        with pytest.raises(Refused) as refused:
            plan(replace(survey, ignored_checks=checks[:count]))
        assert [name for name in ("m3", "m2", "m1") if f"{name}: " in refused.value.message] == ["m3", "m2", "m1"][
            count:
        ]
        assert " ".join(f"--ignore-check {name}" for name in checks[count:]) in refused.value.hint
    assert plan(replace(survey, ignored_checks=checks)).ignored_checks == checks


def test_a_cluster_that_a_run_would_refuse_is_not_ready():
    found = readiness.start_obstacles(decide(third(stopped(3, start=PORT_TAKEN))))
    assert [(it.code, it.level) for it in found] == [("port-in-use", "danger")]


def test_a_minority_with_an_obstacle_can_be_left_out():
    survey = third(stopped(3, start=NO_ADDRESS))
    with pytest.raises(Refused) as refused:
        plan(survey)
    assert "--without m3" in refused.value.hint
    survey = third(stopped(3, start=NO_ADDRESS, place={"read_only": True}))  # as the survey marks an excluded member
    assert [member.name for member in plan(survey, exclusions=Exclusions(without=("m3",))).started] == ["m1", "m2"]


def test_a_full_disk_under_kubelet_refuses_a_run():
    survey = third(disk(stopped(3), free=0, path="/var/lib/kubelet"))
    with pytest.raises(Refused, match="/var/lib/kubelet, is full"):
        plan(survey)
    assert plan(replace(survey, ignored_checks=("space",))).kind == "start as is"


@pytest.mark.parametrize(("listener", "blamed"), [("localhost", "listen-peer-urls"), ("0.0.0.0", "firewall")])
def test_a_listener_on_loopback_is_not_blamed_on_a_firewall(listener, blamed):
    def build(number, **parts):
        return leaderless(number, config={"listen_peer_urls": (f"http://{listener}:2380",)}, **parts)

    assert blamed in decide(network(build, "refused", EVERY_PAIR, listening=(2380,))).cause.fix


def test_the_fix_for_a_new_address_names_every_repair():
    def moved(number):
        facts = StartFacts(kubeadm=True, missing_addresses=(f"10.0.0.{number}",), host_addresses=(f"10.1.0.{number}",))
        return stopped(number, deployment=POD, start=facts, certificates=(EXPIRED,))

    options = "--change-address host2=10.1.0.2 --change-address host3=10.1.0.3 --renew-certificates`"
    assert options in decide(cluster(stopped(1), moved(2), moved(3))).cause.fix


def test_a_past_failure_refuses_nothing():
    killed = Ending(result="out-of-memory", looping=True, restarts=40)
    assert plan(cluster(*(stopped(number, ending=killed) for number in ALL))).kind == "start as is"


def test_replacement_checks_only_what_the_new_member_needs():
    def replace_third(first, last):
        survey = cluster(first, serving(2), last)
        return replace_plan(survey, decide(survey), "m3", run="r1", bin_dir="/opt/etcd")

    assert replace_third(disk(serving(1), inodes=0), damaged(3)).kind == "replace member"
    with pytest.raises(Refused, match="port 2380 is in use by nginx"):
        replace_third(serving(1), damaged(3, start=PORT_TAKEN))
    with pytest.raises(Refused, match="while discovery is set"):
        replace_third(serving(1), damaged(3, config={"discovery": "discovery"}))
    with pytest.raises(Refused, match="do not resolve on host1"):
        replace_third(serving(1, unresolved=("10.0.0.3",)), damaged(3))


TIMED_OUT = Ending(result="start-timeout", start_timeout="1min 30s")
WRONG_DISK = changed(
    lost(1, (1,)),
    deployment=SystemdDeployment(user="etcd"),
    denied_paths=("/data",),
    start=StartFacts(
        file_systems=(FileSystem(path=lost(1).data_dir, mount_point="/data", free=1 << 40, free_inodes=None),)
    ),
)
CRASHED = stopped(3, ending=replace(PANIC, last_fatal_line="page 3 already freed"))
CRASHED_ON_DB = cluster(serving(1), serving(2), CRASHED)
PARTLY_READ = cluster(serving(1), serving(2), changed(CRASHED, db={"checked": Unknown(code="skipped", unknown="")}))
DIVERGED = stopped(2, 101, log=log(2, 101, terms=[(1, 2), (101, 3)]), ending=PANIC)
CAUSES = {
    "healthy": (None, "", cluster(*map(serving, ALL))),
    "power cut": ("stopped", "m1, m2, m3", cluster(*map(stopped, ALL))),
    "damaged majority": ("wal-damaged", "m2, m3", cluster(leaderless(1), damaged(2), damaged(3))),
    "damaged minority, the others stopped": ("stopped", "m1, m2", third(damaged(3))),
    "damaged minority, the others serving": ("wal-damaged", "m3", cluster(serving(1), serving(2), damaged(3))),
    "lost majority": (
        "host-unreachable",
        "host2, host3",
        cluster(stopped(1, ending=TIMED_OUT), *map(unreachable, (2, 3))),
    ),
    "majority declared off": (
        "quorum-lost",
        "m1",
        replace(cluster(leaderless(1)), powered_off=(OffHost(name="a", address="a"), OffHost(name="b", address="b"))),
    ),
    "no quorum without an unstarted voter": (
        "quorum-lost",
        "m1, m2",
        cluster(*(changed(leaderless(n), log={"voter_sets": voters((0, (*ALL, 4)))}) for n in (1, 2)), unreachable(3)),
    ),
    "dropped by a forced member": (
        "member-removed",
        "m2",
        cluster(changed(forced_member(1), process=RUNNING, live=alive(1)), DIVERGED, damaged(3)),
    ),
    "obstacle before damage": ("port-in-use", "m3", cluster(damaged(1), damaged(2), stopped(3, start=PORT_TAKEN))),
    "timeout": ("start-timed-out", "m1, m2, m3", cluster(*(stopped(number, ending=TIMED_OUT) for number in ALL))),
    "started too early": ("settings-not-in-effect", "m3", cluster(serving(1), serving(2), STARTED_EARLY)),
    "old failure of a serving member": ("stopped", "m3", cluster(serving(1, ending=PANIC), serving(2), stopped(3))),
    "crash on a db that was partly read": ("db-damaged", "m3", PARTLY_READ),
    "crash on a db that is intact": ("unknown", "m3", CRASHED_ON_DB),
    "unexplained failure": ("unknown", "m3", third(stopped(3, ending=PANIC))),
    "rejected by clients": (
        "certificate-name-mismatch",
        "m3",
        third(stopped(3, process=RUNNING, live=Unknown(code="failed", unknown="?"), **WRONG_SERVER_NAME)),
    ),
    "no leader": ("unknown", "m1, m2, m3", cluster(*map(leaderless, ALL))),
    "not examined": (None, "", cluster(*(changed(serving(n), live=Unknown(code="failed", unknown="?")) for n in ALL))),
}


@pytest.mark.parametrize(("code", "subject", "survey"), CAUSES.values(), ids=CAUSES)
def test_cause(code, subject, survey):
    cause = decide(survey).cause
    assert ((cause.code, cause.subject) if cause else (None, "")) == (code, subject)


def test_a_member_that_crashed_on_its_db_is_started_only_after_a_full_read():
    assert (decide(PARTLY_READ).startable, decide(CRASHED_ON_DB).startable) == ((), ("m3",))


def test_no_chown_is_advised_for_a_volume_without_data():
    verdict = decide(cluster(WRONG_DISK))
    assert (verdict.cause.code, "chown" in str(verdict)) == ("unfamiliar-volume", False)
    assert verdict.rule_code == "disks-not-read"


def test_a_disabled_unit_is_the_evidence_for_a_stopped_member():
    members = [stopped(number, deployment=SystemdDeployment(wanted=number == 1)) for number in ALL]
    assert decide(cluster(*members)).cause.evidence.startswith("etcd.service is not enabled on host2, host3,")


@pytest.mark.parametrize(("ending", "claimed"), [(Ending(), True), (None, False)])
def test_no_failure_is_claimed_only_if_the_ending_was_read(ending, claimed):
    cause = decide(cluster(*(stopped(number, ending=ending) for number in ALL))).cause
    assert ("no failure is recorded" in cause.text) is claimed


@pytest.mark.parametrize(("status", "memory", "code"), [(255, False, "stopped"), (137, True, "oom-killed")])
def test_an_exited_container_is_explained_by_its_ending(status, memory, code):
    state = {"Status": "exited", "ExitCode": status, "OOMKilled": memory, "FinishedAt": "2026-01-01T00:00:00Z"}
    details = {"Name": "/etcd", "State": state, "HostConfig": {"RestartPolicy": {"Name": "no"}}}
    ending = container_endings.with_commands(container_endings.from_engine(details, str, 2e9), details, "/bin/docker")
    deployment = WorkloadDeployment(target=Target(name="etcd"), label="etcd", data_dir="/data", wanted=False)
    members = (stopped(number, deployment=deployment, ending=ending, hindrance="it has exited") for number in ALL)
    cause = decide(cluster(*members)).cause
    assert (cause.code, "`docker update --restart=unless-stopped etcd`" in cause.fix) == (code, code == "stopped")


def test_a_pods_interrupted_first_start_has_a_fix_without_a_host():
    pod = WorkloadDeployment(target=Target(name="e-0", statefulset="a/e"), label="e", data_dir="/data", wanted=True)
    member = replace(lost(1), db=replace(db(0, faults=1), total_size=16384), deployment=pod)
    (finding,) = [it for it in decide(cluster(member)).findings if it.code == "first-start-interrupted"]
    assert "claim" in finding.fix


def test_a_segmentation_fault_points_to_the_image():
    assert POD.image in decide(third(stopped(3, deployment=POD, ending=Ending(result="killed", signal=11)))).cause.fix


def test_an_unknown_cause_shows_the_last_fatal_line():
    assert PANIC.last_fatal_line in decide(third(stopped(3, ending=PANIC))).cause.text


@pytest.mark.parametrize(
    ("name", "url_host", "accepted"),
    [
        ("ETCD.example", "etcd.example.", True),
        ("*.etcd.example", "a.etcd.example", True),
        ("*.example", "a.etcd.example", False),
        ("fd00::1", "fd00:0::1", True),
        ("localhost", "127.0.0.1", False),
    ],
)
def test_names_are_matched_as_go_does(name, url_host, accepted):
    assert covers(Certificate(path="", names=(name,)), url_host) is accepted


def test_each_finding_belongs_to_one_check():
    codes = [code for check in START_CHECKS for code in check.codes]
    assert len(codes) == len(set(codes))


@pytest.mark.parametrize(
    ("mount_point", "wal_dir", "kept"),
    [("/", "/data/member/wal", "/data"), ("/data", "/data/member/wal", "/data/member"), ("/", "/wal", "/data or /wal")],
)
def test_advice_for_a_full_disk_protects_etcds_files_and_leaves_something_to_delete(mount_point, wal_dir, kept):
    full = FileSystem(path="/data", mount_point=mount_point, free=0, free_inodes=1000)
    member = replace(stopped(3), data_dir="/data", wal_dir=wal_dir, start=StartFacts(file_systems=(full,)))
    (finding,) = (it for it in decide(cluster(stopped(1), stopped(2), member)).findings if it.code == "disk-full")
    assert finding.fix.endswith(f"nothing in {kept}")


@pytest.mark.parametrize(("free", "inodes", "waits"), [(0, 1000, True), (1 << 30, 0, True), (5 << 20, 1000, False)])
def test_the_guide_waits_for_space_under_a_serving_member_only_if_none_is_left(free, inodes, waits):
    survey = cluster(serving(1), serving(2), disk(serving(3), free=free, inodes=inodes))
    assert isinstance(action_for(survey), Fix) == waits


def test_a_serving_members_full_disk_comes_before_a_replacement():
    action = action_for(cluster(serving(1), damaged(2), disk(serving(3), free=0)))
    assert [finding.code for finding in action.findings] == ["disk-full"]


def test_only_the_hosts_own_nftables_chains_get_a_rule():
    chains = ("inet filter input", "inet nftables_svc INPUT", "ip filter INPUT", "ip kube-proxy filter-input")
    hook = "\t\ttype filter hook input priority filter; policy accept;"
    listing = "".join("table {} {{\n\tchain {} {{\n{}\n\t}}\n}}\n".format(*it.rsplit(" ", 1), hook) for it in chains)
    assert parse_input_chains(listing) == chains[:2]


@pytest.mark.parametrize(("free", "available", "usable"), [(4096, 0, 0), (20_000, 0, 15_904), (100, 100, 100)])
def test_blocks_that_ext4_keeps_for_itself_are_not_free(free, available, usable):
    usage = os.statvfs_result((4096, 4096, 1_000_000, free, available, 0, 0, 0, 0, 255))
    assert free_for_root(usage) == usable * 4096


def test_a_forced_member_is_the_cause_even_if_its_wal_no_longer_has_the_removals():
    wal = evidence.log(1, 200, first=150, terms=[(150, 3)], sets=evidence.voters((149, (1,))))
    alone = evidence.peers(1)
    forced = evidence.member(1, evidence.db(200, of=alone, term=3), wal, live=replace(evidence.alive(1), members=alone))
    fork = Fork(index=95, term=2, groups=(("m1",), ("m2",)))
    cause = decide(replace(cluster(forced, stopped(2), evidence.lost(3)), forks=(fork,))).cause
    assert (cause.code, cause.subject) == ("member-removed", "m2")
