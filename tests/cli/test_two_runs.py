"""Concurrent runs and outdated plans."""

import shutil
import signal
from pathlib import Path

import pytest

from requorum.features.rehearsal.gateway import b64
from requorum.hosts.connection import LocalConnection
from requorum.runs.state import journal, lock

from . import clusters
from .clusters import Cluster
from .process import Requorum, logged_error


@pytest.mark.etcd
@pytest.mark.parametrize("members", ["one", "three"])
@pytest.mark.slow
def test_only_one_of_two_concurrent_runs_proceeds(
    requorum: Requorum, members: str, request: pytest.FixtureRequest
) -> None:
    cluster: Cluster = request.getfixturevalue(members)
    plans = [requorum.state / f"plan{n}.json" for n in range(2)]
    for saved in plans:
        requorum("plan", "-i", cluster.inventory, "--save", saved, code=0)
    children = [requorum.start("recover", "--plan", saved, *cluster.yes) for saved in plans]
    codes = [child.wait(60) for child in children]
    ended = [requorum.end(child, code=code) for child, code in zip(children, codes, strict=True)]
    assert sorted(codes) == [0, 8], "\n".join(result.err for result in ended)
    refused = ended[codes.index(8)]
    assert "requorum resume" in refused.hint
    assert cluster.revision() > 100
    assert not list(cluster.root.glob("m*/data.requorum/lock.json"))


def test_run_whose_lock_was_taken_over_takes_no_further_step(
    requorum: Requorum, one: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = one.disks(), one.configs()
    child = requorum.stopped_at("done", "lock", 1, "--log-json", "recover", "-i", one.inventory, *one.yes)
    monkeypatch.setenv("REQUORUM_STATE_DIR", str(requorum.state))
    plan, host = journal.load_plan(requorum.run_name()), LocalConnection()
    lock.acquire(host, plan.member("m1"), plan.run, 1, take_over=True)
    child.send_signal(signal.SIGCONT)
    logged_error(requorum.end(child, code=8, answers=True), "lock-lost")
    assert (one.disks(), one.configs()) == before
    lock.check(host, plan.member("m1"), plan.run)
    assert (lock.path_of(plan.member("m1")).with_name(plan.run) / "plan.json").exists()


def test_run_is_not_taken_over_with_other_hosts_or_directories(requorum: Requorum, one: Cluster) -> None:
    requorum.killed_at("done", "lock", 1, "recover", "-i", one.inventory, *one.yes)
    run, before = requorum.run_name(), (one.disks(), one.configs())
    shutil.rmtree(requorum.state / "runs")
    renamed = one.root / "renamed.yaml"
    renamed.write_text(one.inventory.read_text().replace("m1:", "node1:"))
    requorum.fails("plan-host-unknown", "resume", run, "-i", renamed, *one.yes)
    assert (one.disks(), one.configs()) == before

    one.set(one.first, wal_dir=str(one.root / "wal"))
    before = one.disks(), one.configs()
    assert "do not match run" in requorum.fails("plan-member-differs", "resume", run, "-i", one.inventory, *one.yes).err
    assert (one.disks(), one.configs()) == before
    assert not list(requorum.state.glob("runs/*"))


def test_run_refused_by_a_lock_is_not_listed(requorum: Requorum, one: Cluster) -> None:
    work = one.root / "m1" / "data.requorum"
    work.mkdir()
    (work / "lock.json").write_text('{"run": "x", "holder": "ann@elsewhere", "pid": 7}')
    requorum("recover", "-i", one.inventory, *one.yes, code=8)
    (work / "lock.json").unlink()
    assert requorum.json("runs")["runs"] == []


@pytest.mark.etcd
def test_saved_plan_is_refused_after_new_writes(requorum: Requorum, one: Cluster) -> None:
    saved = requorum.state / "plan.json"
    requorum("plan", "-i", one.inventory, "--source", "m1: bare db", "--save", saved, code=0)
    one.start()
    for n in range(3):
        one.call("/v3/kv/put", key=b64(f"/more/{n}"), value=b64("x"))
    one.call("/v3/maintenance/hash")  # forces a commit, so that the db itself has changed
    one.kill()
    _assert_refused(requorum, one, saved, "plan-outdated")


def test_saved_plan_is_refused_after_new_damage(requorum: Requorum, one: Cluster) -> None:
    saved = requorum.state / "plan.json"
    requorum("plan", "-i", one.inventory, "--save", saved, code=0)
    clusters.truncate_wal_before_db(one.first)
    _assert_refused(requorum, one, saved, "plan-weaker")


def test_saved_plan_is_refused_on_the_disk_of_another_cluster(requorum: Requorum, one: Cluster, three: Cluster) -> None:
    saved = requorum.state / "plan.json"
    requorum("plan", "-i", one.inventory, "--save", saved, code=0)
    shutil.rmtree(one.data)
    three.data.rename(one.data)
    assert "the cluster ID changed" in _assert_refused(requorum, one, saved, "plan-outdated")


def _assert_refused(requorum: Requorum, cluster: Cluster, saved: Path, error: str) -> str:
    before, configs = cluster.disks(), cluster.configs()
    ended = requorum.fails(error, "recover", "--plan", saved, *cluster.yes)
    assert "requorum plan" in ended.hint
    assert (cluster.disks(), cluster.configs()) == (before, configs)
    assert not (requorum.state / "runs").exists()
    return ended.err


@pytest.mark.etcd
def test_saved_plan_cannot_run_twice(requorum: Requorum, one: Cluster) -> None:
    saved = requorum.state / "plan.json"
    requorum("plan", "-i", one.inventory, "--save", saved, code=0)
    requorum("recover", "--plan", saved, *one.yes, code=0)
    requorum.fails("plan-outdated", "recover", "--plan", saved, *one.yes)
    assert one.revision() > 100
