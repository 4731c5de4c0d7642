"""Disks that belong to another cluster or are unsafe to start get the right verdict and an explanation."""

import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest

from requorum.base.errors import Refused
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.mvcc import dbfile
from requorum.etcd.wal import waldir
from requorum.features.rehearsal import cluster, scenarios, wreck
from requorum.features.rehearsal.cluster import Member
from requorum.features.rehearsal.gateway import Gateway, RequestFailed, b64
from requorum.features.rehearsal.load import Load
from requorum.hosts.system import net
from requorum.operations import hosts, plan
from tests.limits import scaled_timeout

from . import clusters
from .clusters import Cluster
from .process import Requorum, finding_codes, wait_until, warning_codes


def _one_line(text: str) -> str:
    return " ".join(text.split())


def _bootstrap(three: Cluster, wiped: Member | None = None, **changes: str) -> None:
    """Wipe a member (the third by default), bootstrap it with changed settings, and kill it."""
    member = wiped or three.members[2]
    shutil.rmtree(member.data_dir)
    original = member.config.read_text()
    lines = [line for line in original.splitlines() if line.split(":")[0].replace("-", "_") not in changes]
    member.config.write_text("\n".join(lines) + "\n")
    three.set(member, **changes)
    with (member.directory / "etcd.log").open("ab") as log:
        child = subprocess.Popen(
            [three.etcd_dir / "etcd", "--config-file", member.config], stdin=subprocess.DEVNULL, stdout=log, stderr=log
        )
    three.running.append(child)
    wait_until(lambda: _has_wal(member.data_dir), "the wiped member has a log")
    three.kill()
    member.config.write_text(original)


def _has_wal(data_dir: Path) -> bool:
    try:
        wal = waldir.read_log(str(data_dir / "member" / "wal"))
    except EtcdFileError:
        return False
    return bool(wal.cluster_id and wal.hard_state and (data_dir / "member" / "snap" / "db").exists())


@pytest.mark.slow
@pytest.mark.etcd
def test_member_that_formed_its_own_cluster_stays_fenced(requorum: Requorum, three: Cluster) -> None:
    member = clusters.most_lagging(three)
    name = member.name
    _bootstrap(three, member, initial_cluster=f"{name}={member.peer_url}", initial_cluster_token="fresh")
    before = three.disks()
    assert f"{name}: disk excluded: its WAL belongs to a new one-member cluster" in _one_line(
        requorum("survey", "-i", three.inventory, code=0).out
    )
    assert three.disks() == before
    result = requorum("recover", "-i", three.inventory, *three.yes, code=3)
    assert f"{name} stays fenced" in _one_line(result.out)
    assert wreck.fingerprint(member.data_dir) == before[name]
    assert member.config.read_text().startswith("# fenced by requorum")
    survivor = next(other for other in three.members if other is not member)
    gateway = Gateway(survivor.client_url)
    try:
        assert gateway.revision() > 100
    finally:
        gateway.close()


@pytest.mark.slow
@pytest.mark.etcd
def test_disk_with_another_cluster_id_is_excluded(requorum: Requorum, three: Cluster) -> None:
    _bootstrap(three, initial_cluster_token="another")
    assert "other-cluster" in finding_codes(requorum.json("survey", "-i", three.inventory), subject="m3")
    for command in ("survey", "plan"):
        output = _one_line(requorum(command, "-i", three.inventory, code=0).out)
        assert "m3: disk excluded: its WAL belongs to another cluster" in output


@pytest.mark.slow
@pytest.mark.etcd
def test_disks_of_two_clusters_without_a_majority_are_undecided(
    requorum: Requorum, three: Cluster, tmp_path: Path
) -> None:
    _bootstrap(three, initial_cluster_token="another")
    dirs = [member.data_dir for member in three.members[1:]]
    assert "verdict: undecided" in requorum("survey", *dirs, code=0).out
    before = three.disks()
    ended = requorum.fails("undecided", "rebuild", *dirs, "-o", tmp_path / "out.db", "--etcd-dir", three.etcd_dir)
    assert ended.hint
    assert not (tmp_path / "out.db").exists()
    assert before == three.disks()


def test_snapshot_of_another_cluster_is_refused_even_as_the_only_source(
    requorum: Requorum, one: Cluster, three: Cluster
) -> None:
    wreck.lose_disk(one.first)
    ended = requorum.fails(
        "snapshot-other-cluster", "recover", "-i", one.inventory, "--snapshot", three.saved, *one.yes
    )
    assert "a snapshot of this cluster" in ended.hint
    assert not one.data.exists()


def test_db_ahead_of_its_wal_is_rebuilt_from_the_db_alone(requorum: Requorum, one: Cluster) -> None:
    """The WAL looks intact, but etcd would skip new writes as already applied."""
    clusters.truncate_wal_before_db(one.first)
    report = requorum.json("survey", one.data)
    assert "db-ahead-of-wal" in finding_codes(report, "danger")
    assert report["verdict"]["kind"] == "rebuild"
    assert "rebuild from m1's db alone" in _one_line(requorum("plan", "-i", one.inventory, code=0).out)


def test_member_with_db_ahead_of_its_wal_is_not_started_with_the_others(requorum: Requorum, three: Cluster) -> None:
    member = clusters.most_lagging(three)
    clusters.truncate_wal_before_db(member)
    output = _one_line(requorum("plan", "-i", three.inventory, code=0).out)
    others = ", ".join(other.name for other in three.members if other is not member)
    assert f"danger: {member.name}: must not be started as is: etcd would skip new writes" in output
    assert f"start {others}, but not {member.name} loss: no write lost" in output


@pytest.mark.slow
def test_first_member_that_bootstrapped_again_is_not_started(
    requorum: Requorum, etcd_dir: Path, tmp_path: Path
) -> None:
    """kubeadm configures the first member as a one-member cluster.

    Without its WAL, that member bootstraps again with its old IDs and applies no writes. The other members start as is,
    however many entries it has logged since.
    """
    members = cluster.write_configs(tmp_path, 3, etcd_dir, "grown", joining_later=2)
    grown = Cluster(tmp_path, etcd_dir, members)
    load = Load([member.client_url for member in members], writers=4, seed=1, max_failures=200)
    try:
        grown.running = cluster.start(members[:1], etcd_dir)
        for number in (1, 2):
            scenarios.add_member(members[:number], members[number])
            grown.running += cluster.start([members[number]], etcd_dir)
        load.start()
        load.wait_for(300, seconds=scaled_timeout(60))
        grown.kill()
    finally:
        load.stop()
        cluster.kill_processes_under(tmp_path)
    shutil.rmtree(grown.data / "member" / "wal")
    for entries in (0, 30):
        _write_to_lone_member(grown, entries)
        output = _one_line(requorum("survey", "-i", grown.inventory, "--verify", code=0).out)
        assert "start m2, m3, but not m1 loss: no write lost" in output
        assert "the WAL was recreated" in output
        members = requorum.json("survey", "-i", grown.inventory, "--verify")["survey"]["members"]
        assert "altered" not in [member["db"]["footing"].get("kind") for member in members]


def _write_to_lone_member(grown: Cluster, entries: int) -> None:
    """Start only the first member, and send it ``entries`` writes that must all fail."""
    member = grown.first
    with (member.directory / "etcd.log").open("ab") as log:
        child = subprocess.Popen(
            [grown.etcd_dir / "etcd", "--config-file", member.config], stdin=subprocess.DEVNULL, stdout=log, stderr=log
        )
    grown.running.append(child)
    wait_until(lambda: _has_wal(member.data_dir), "it has a log again")
    for number in range(entries):
        gateway = Gateway(member.client_url, timeout=0.2)
        with pytest.raises(RequestFailed):
            gateway.call("/v3/kv/put", {"key": b64(f"/vain/{number}"), "value": b64("x")})
        gateway.close()
    grown.kill()


def test_plan_ends_with_the_verdict_and_loss(requorum: Requorum, one: Cluster) -> None:
    output = requorum("plan", "-i", one.inventory, code=0).out
    lines = output.splitlines()
    assert lines[-7:-2] == lines[:5]
    assert "excludes rule" not in output


def test_db_without_a_wal_is_rebuilt(requorum: Requorum, one: Cluster) -> None:
    shutil.rmtree(one.data / "member" / "wal")
    output = _one_line(requorum("plan", "-i", one.inventory, code=0).out)
    assert "no WAL" in output
    assert "rebuild from m1's db alone" in output


@pytest.mark.slow
@pytest.mark.etcd
def test_member_with_a_recreated_wal_is_rebuilt_with_unproven_loss(requorum: Requorum, one: Cluster) -> None:
    """etcd creates a new WAL next to the old db. No file shows how many unapplied entries the old WAL had."""
    shutil.rmtree(one.data / "member" / "wal")
    one.start()
    one.kill()
    before = one.disks()
    output = _one_line(requorum("survey", "-i", one.inventory, code=0).out)
    assert "skips new writes as already applied" in output
    assert "verdict: rebuild" in output
    assert one.disks() == before
    nameless = "--yes", "--confirm", "solo-00000000"  # the new WAL's cluster ID is not trusted
    assert "loss-unproven" in warning_codes(requorum.json("recover", "-i", one.inventory, *nameless, code=3))
    assert one.revision() > 100


@pytest.fixture(params=["flushed", "in the log only"])
def with_users(request: pytest.FixtureRequest, one: Cluster) -> Cluster:
    """A killed cluster with authentication enabled, either in the db or only at the end of the WAL."""
    original = one.first.config.read_text()
    if request.param != "flushed":
        one.set(one.first, backend_batch_interval="60000000000")
    one.start()
    one.call("/v3/auth/user/add", name="root", password="secret")
    one.call("/v3/auth/role/add", name="root")
    one.call("/v3/auth/user/grant", user="root", role="root")
    one.call("/v3/auth/enable")
    if request.param == "flushed":
        one.running[0].terminate()
        one.running[0].wait(20)
    one.kill()
    one.first.config.write_text(original)
    return one


@pytest.mark.etcd
@pytest.mark.slow
def test_authentication_is_detected_and_survives_a_rebuild(
    requorum: Requorum, with_users: Cluster, tmp_path: Path
) -> None:
    before = with_users.disks(), with_users.configs()
    assert "credentials-unconfirmed" in warning_codes(requorum.json("plan", "-i", with_users.inventory))
    out = tmp_path / "out.db"
    requorum("rebuild", with_users.data, "-o", out, "--etcd-dir", with_users.etcd_dir, code=0)
    assert dbfile.read_facts(str(out)).auth_enabled
    assert before == (with_users.disks(), with_users.configs())


def test_unsurveyed_voters_must_be_declared_powered_off(requorum: Requorum, three: Cluster) -> None:
    lines = three.inventory.read_text().split("  m2:")[0]
    three.inventory.write_text(lines)
    before = three.disks()
    ended = requorum.fails("member-not-surveyed", "plan", "-i", three.inventory)
    assert "not every voting member was surveyed: m2, m3" in ended.err
    assert "--powered-off" in ended.hint
    requorum.fails("member-not-surveyed", "plan", "-i", three.inventory, "--powered-off", "m2")
    requorum("plan", "-i", three.inventory, "--powered-off", "m2", "--powered-off", "m3", code=0)
    assert three.disks() == before


def test_released_functions_accept_exactly_the_declared_voters(three: Cluster) -> None:
    three.inventory.write_text(three.inventory.read_text().split("  m2:")[0])
    released: Any = plan
    with hosts.open_cluster(hosts.HostSelection(inventory_path=three.inventory, etcd_dir=three.etcd_dir)) as access:
        judged, without = released.survey_for_plan(access, (), ["m2", "m3"], (), 0)
        assert without == ()
        assert released.recovery_obstacle(access, judged, ["m2"])
        assert not released.recovery_obstacle(access, judged, ["m2", "m3"])
        with pytest.raises(Refused) as caught:
            released.plan_from_verdict(access, judged, powered_off=["m2"])
        assert caught.value.code == "member-not-surveyed"
        assert released.plan_from_verdict(access, judged, powered_off=["m2", "m3"]).plan.powered_off == ("m2", "m3")
        assert plan.plan_recovery(access, powered_off=["m2", "m3"]).plan.powered_off == ("m2", "m3")


@pytest.mark.etcd
def test_open_port_overrides_powered_off(requorum: Requorum, three: Cluster) -> None:
    three.inventory.write_text(three.inventory.read_text().split("  m2:")[0])
    _start_alone(three, three.members[1])
    requorum.fails("member-running", "plan", "-i", three.inventory, "--powered-off", "m2", "--powered-off", "m3")


def _start_alone(three: Cluster, member: Member) -> None:
    """Start one of three members, and wait until it is listening. It has no leader."""
    with (member.directory / "etcd.log").open("ab") as log:
        child = subprocess.Popen(
            [three.etcd_dir / "etcd", "--config-file", member.config], stdin=subprocess.DEVNULL, stdout=log, stderr=log
        )
    three.running.append(child)
    wait_until(lambda: net.probe_port(member.peer_url), "it listens")
