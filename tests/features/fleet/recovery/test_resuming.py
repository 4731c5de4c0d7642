"""A repeated "recover" task finishes its own run, and no other."""

import json
import os
import shutil
import signal

import pytest

from requorum.base.errors import Locked
from requorum.features.fleet import plans, results
from requorum.features.rehearsal.cluster import kill_processes_under
from requorum.hosts.connection import Connections
from requorum.hosts.ssh.address import Address
from requorum.hosts.system import files
from requorum.runs.state import lock
from tests.cli.clusters import corrupt_wal
from tests.cli.slow_hosts import SlowHosts
from tests.features.fleet.recovery_site import lost_writes
from tests.limits import scaled_timeout

pytestmark = [pytest.mark.etcd, pytest.mark.slow]


@pytest.mark.parametrize(
    ("event", "kind"),
    [
        ("begin", "lock"),
        ("done", "lock"),
        ("done", "fence"),
        ("done", "build-source"),
        ("done", "set-aside"),
        ("done", "start"),
        ("done", "unlock"),
        ("finished", ""),
    ],
)
def test_new_process_finishes_a_killed_rebuild(make_site, three, requorum, event, kind):
    for member in three.members:
        corrupt_wal(member)
    with three.inventory.open("a") as file:
        file.write("after_recovery: [{name: mark, command: [mkdir, hook-ran], run_on: local}]\n")
    site = make_site(three)
    plan = site.kill_pod_at(event, kind)
    for path in three.root.glob("m*/data.requorum/lock.json"):  # another pod's death cannot be proven
        path.write_text(json.dumps({**json.loads(path.read_text()), "machine": "elsewhere"}))
    assert site.perform("plan").plan == plan
    result = site.run(plan.digest)
    assert (result.state, result.exit_code, result.verdict) == ("recovered", 0, "rebuild"), result
    assert lost_writes(three) == []
    assert (three.root / "hook-ran").exists()
    assert not [*three.root.glob("m*/data.requorum/lock.json")]
    assert "approver" in requorum.json("runs")["runs"][0]["by"]


@pytest.mark.parametrize(("rebuild", "state"), [(False, "recovered"), (True, "unfinished")])
def test_fleet_recover_resumes_only_plans_that_need_no_approval(make_site, one, rebuild, state):
    if rebuild:
        corrupt_wal(one.first)
    site = make_site(one)
    plan = site.kill_pod_at("done", "fence")
    (result,) = site.recover(restart=True)
    assert (result.state, result.plan) == (state, plan)


def test_second_process_waits_for_the_first(make_site, one):
    site = make_site(one)
    digest = site.perform("plan").plan.digest
    first = site.pod(digest, "STOP", "done", "fence")
    os.waitpid(first.pid, os.WUNTRACED)
    assert site.perform("plan").state == "locked"
    second = site.pod(digest)
    assert any(f"kill {first.pid}" in line for line in second.stderr)
    first.send_signal(signal.SIGCONT)
    for process in (first, second):
        assert json.loads(process.communicate(timeout=scaled_timeout(120))[0])["state"] == "recovered"
    (journal,) = one.root.glob("m*/data.requorum/*/journal.jsonl")
    assert [json.loads(line)["event"] for line in journal.read_text().splitlines()].count("approved") == 1


def test_better_plan_after_fencing_is_refused_and_can_be_rolled_back(make_site, one, requorum):
    site, intact = make_site(one), one.wal.read_bytes()
    corrupt_wal(one.first)
    plan = site.kill_pod_at("done", "fence")
    one.wal.write_bytes(intact)
    site.pod(plan.digest).communicate(timeout=scaled_timeout(120))  # a lock of this process would count as active
    result = results.load(site.records, "recover", "c1")
    assert (result.state, result.next_args) == ("refused", ("rollback", plan.run))
    assert site.perform("plan").next_args == result.next_args
    requorum(*result.next_args, "-i", one.inventory, *one.yes, code=0)
    assert site.run(plan.digest).state == "refused"
    assert site.perform("plan").plan.run != plan.run


def test_refusal_removes_the_locks_of_a_dead_process(make_site, one):
    site = make_site(one)
    plan = site.kill_pod_at("done", "lock")
    corrupt_wal(one.first)
    assert site.run(plan.digest).code == "plan-outdated"
    assert site.perform("plan").state == "needs-approval"


def test_run_of_another_operator_is_left_alone(make_site, one, requorum):
    site = make_site(one)
    plan = site.perform("plan").plan
    requorum.killed_at("done", "lock", 1, "recover", "-i", one.inventory, *one.yes)
    assert site.run(plan.digest).state == "locked"
    result = site.perform("plan")
    assert (result.state, result.plan, result.next_args) == ("unfinished", None, ("resume", requorum.run_name()))


def test_hosts_of_an_active_run_are_not_claimed(make_site, one, requorum):
    site = make_site(one)
    plan = site.perform("plan").plan
    other = requorum.stopped_at("done", "lock", 1, "recover", "-i", one.inventory, *one.yes)
    assert site.run(plan.digest).state == "locked"
    other.send_signal(signal.SIGCONT)
    requorum.end(other, code=0)


def test_interrupted_rollback_is_not_resumed(make_site, one, requorum):
    site = make_site(one)
    plan = site.kill_pod_at("done", "fence")
    requorum.killed_at("rolling back", "", 1, "rollback", plan.run, "-i", one.inventory, *one.yes)
    for result in (site.perform("plan"), site.run(plan.digest)):
        assert result.next_args == ("rollback", plan.run)


def test_cluster_that_was_fenced_during_the_interruption_stays_down(make_site, one, requorum):
    site = make_site(one)
    plan = site.kill_pod_at("done", "unlock")
    requorum("fence", "-i", one.inventory, *one.yes, code=(0, 3))
    assert site.run(plan.digest).code == "run-unfinished"


def test_run_that_was_removed_from_the_hosts_is_not_resumed(make_site, one, requorum):
    """Only this machine still has the journal, whose finished steps the hosts no longer reflect."""
    site = make_site(one)
    plan = site.kill_pod_at("done", "fence")
    shutil.copytree(requorum.state.with_name("pod0") / "runs", requorum.state / "runs", dirs_exist_ok=True)
    shutil.rmtree(one.root / "m1/data.requorum" / plan.run)
    before = one.disks(), one.configs()
    result = site.run(plan.digest)
    assert (result.code, "no longer exists" in result.summary) == ("plan-outdated", True), result
    assert (one.disks(), one.configs()) == before


def test_run_is_not_resumed_on_disks_that_lost_power_again(make_site, one):
    site = make_site(one)
    plan = site.kill_pod_at("done", "prove")
    kill_processes_under(one.root)
    assert site.run(plan.digest).code == "run-unfinished"
    assert site.perform("plan").plan is None


def test_second_power_cut_is_not_reported_as_recovered(make_site, one):
    site = make_site(one)
    plan = site.kill_pod_at("finished", "")
    kill_processes_under(one.root)
    assert site.run(plan.digest).state == "refused"
    assert site.recover()[0].state == "recovered"


@pytest.mark.parametrize("python", [True, False])
def test_process_that_was_cut_off_cannot_act_after_a_takeover(make_site, one, tmp_path, monkeypatch, python):
    site = make_site(one)
    site.perform("plan")
    (member,) = plans.load(site.records, "c1").plan.members
    monkeypatch.setenv("PATH", SlowHosts(tmp_path / "bin", python=python).path)
    with Connections({"node1": Address(host="node1")}) as connections:
        host = connections["node1"]
        lock.acquire(host, member, "run", 1)
        lock.claim_host(host, member)
        lock.check_on_reconnect(host, member)
        host.close()
        lock.check(host, member, "run")
        host.close()
        lock.path_of(member).unlink()  # the successor has finished
        for _ in range(2):
            with pytest.raises(Locked) as caught:
                host.call(files.make_dir, tmp_path / "late")
            assert caught.value.code == "lock-lost"
    assert not (tmp_path / "late").exists()
