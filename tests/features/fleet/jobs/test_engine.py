"""The engine creates, adopts and explains Jobs on a real API server."""

import json
from dataclasses import replace

import pytest

from requorum.base.errors import Unreachable, UsageError
from requorum.features.fleet import results
from requorum.features.fleet.jobs.client import Rejected, Target
from requorum.features.fleet.jobs.tracker import Patience
from requorum.features.fleet.model import key_of
from tests.cli.process import wait_until

pytestmark = pytest.mark.slow
UNSCHEDULABLE = [{"type": "PodScheduled", "status": "False", "reason": "Unschedulable"}]


def test_rerun_adopts_jobs_and_repeats_only_failures(kube):
    tasks = [kube.task(index=index) for index in range(3)]
    assert {result.state for result in kube.run(tasks, wait=False)} == {"running"}
    done = kube.finish(tasks[0])
    kube.finish(tasks[1], "timed-out", 5)
    wait_until(lambda: [job.phase for job in kube.jobs()] == ["complete", "failed", "active"], "two Jobs end")
    with kube.engine() as engine:
        assert engine.running() == {("check", key_of(tasks[2].cluster.name))}
    before, running = {job.uid for job in kube.jobs()}, kube.start(tasks)
    assert [job.uid in before for job in kube.jobs()] == [True, False, True]
    assert {done, kube.finish(tasks[1]), kube.finish(tasks[2])} == set(running.result())


def test_next_task_waits_for_room(kube):
    tasks = [kube.task("recover", index) for index in range(2)]
    running = kube.start(tasks, parallel=1)
    assert len(kube.jobs()) == 1
    assert [kube.finish(task, "recovered") for task in tasks] == running.result()


def test_running_recovery_is_adopted_only_for_the_same_plan(kube):
    first = kube.task("recover")
    kube.run([first], wait=False)
    assert kube.run([kube.task("recover", digest="sha256:2")])[0].state == "locked"
    assert results.load(kube.records, "recover", "a") is None
    running = kube.start([kube.task("recover", batch="b2")])
    assert [kube.finish(first, "recovered")] == running.result()


def test_pod_of_a_deleted_job_blocks_the_next_recovery(kube):
    task = kube.task("recover")
    running = kube.start([task])
    name = kube.pod(task)["metadata"]["name"]
    binding = {"metadata": {"name": name}, "target": {"name": kube.namespace}}
    kube.api.create({"kind": "Node", "metadata": {"name": kube.namespace}})
    kube.server.request("POST", f"/api/v1/namespaces/{kube.namespace}/pods/{name}/binding", binding)
    kube.api.delete("Job", kube.jobs()[0].name)
    assert running.result()[0].state == "unfinished"
    assert (kube.run([task])[0].state, kube.jobs()) == ("locked", [])


def test_oom_kill_is_reported_instead_of_the_earlier_result(kube):
    task = kube.task()
    results.store(kube.records, results.of_task(kube.task(batch="b0"), "ok", 0, "healthy"))
    running = kube.start([task])
    for _ in range(3):
        kube.end(kube.pod(task), 137, reason="OOMKilled")
    (result,) = running.result()
    assert "out of memory" in result.summary
    assert results.load(kube.records, "check", "a") == result


def test_result_is_found_while_a_later_job_runs(kube):
    task = kube.task()
    running = kube.start([task])
    own = results.store(kube.records, results.of_task(task, "critical", 1, "no quorum"))
    results.store(kube.records, results.of_task(kube.task(batch="cron"), "running", 0, ""))
    kube.end(kube.pod(task), 4)
    assert running.result() == [own]


def test_deadline_is_a_timeout(kube):
    running = kube.start([kube.task(timeout=1)])
    path = f"/apis/batch/v1/namespaces/{kube.namespace}/jobs/{kube.jobs()[0].name}"
    kube.server.request("PATCH", path, {"spec": {"activeDeadlineSeconds": 1}})
    assert running.result()[0].state == "timed-out"


@pytest.mark.parametrize(
    ("status", "patience", "cause"),
    [
        ({"state": {"waiting": {"reason": "ImagePullBackOff"}}}, Patience(broken=0), "ImagePullBackOff"),
        ({"conditions": UNSCHEDULABLE}, Patience(stalled=0), "Unschedulable"),
    ],
)
def test_stuck_job_is_explained_and_deleted(kube, status, patience, cause):
    task = kube.task()
    kube.run([task], wait=False)
    kube.set_status(kube.pod(task), "Pending", **status)
    assert cause in kube.run([task], patience=patience)[0].summary
    assert kube.jobs() == []


def test_job_waits_for_a_node_while_another_runs(kube):
    tasks = [kube.task(), kube.task(index=1)]
    kube.run(tasks, wait=False)
    kube.set_status(kube.pod(tasks[0]), "Running")
    waiting = kube.pod(tasks[1])
    running = kube.start(tasks[1:], patience=Patience(stalled=0))
    kube.set_status(waiting, "Pending", conditions=UNSCHEDULABLE)
    wait_until(lambda: "Unschedulable" in kube.activities[-1], "the engine sees the pod")
    assert [kube.finish(tasks[1])] == running.result()


def test_stuck_job_is_kept_if_it_can_resume_a_run(kube):
    task = kube.task("recover")
    results.store(kube.records, results.of_task(task, "running", 0, ""))
    assert kube.run([task], patience=Patience(stalled=0))[0].state == "unfinished"
    assert [job.phase for job in kube.jobs()] == ["active"]


def test_rejected_pod_is_explained(kube):
    kube.api.create({"kind": "ResourceQuota", "metadata": {"name": "none"}, "spec": {"hard": {"pods": "0"}}})
    wait_until(lambda: kube.api.get("ResourceQuota", "none")["status"], "the quota applies", 120)
    kube.run([kube.task()], wait=False)
    wait_until(lambda: [*kube.api.list("Event", fields="reason=FailedCreate")], "the pod is rejected")
    assert "quota" in kube.run([kube.task()], patience=Patience(stalled=0))[0].summary


def test_missing_inventory_costs_only_its_row(kube):
    kube.fleet.clusters[0].inventory.unlink()
    assert [result.exit_code for result in kube.run([kube.task(), kube.task(index=1)], wait=False)] == [2, 0]


def test_missing_secret_or_namespace_is_an_error(kube):
    kube.api.delete("Secret", "requorum-ssh")
    with pytest.raises(UsageError, match="no Secret requorum-ssh"):
        kube.run([kube.task()])
    kube.fleet = replace(kube.fleet, kubernetes=replace(kube.fleet.kubernetes, namespace="missing"))
    with pytest.raises(UsageError, match="no namespace missing"):
        kube.run([kube.task()])


def test_missing_permission_is_named(kube):
    kube.run([])
    kube.target = Target(kube.account_kubeconfig())
    with pytest.raises(Rejected, match='cannot create resource "jobs"'):
        kube.run([kube.task()])


def test_outage_ends_only_the_command_that_runs_out_of_patience(kube):
    task = kube.task()
    patient = kube.start([task], patience=Patience(outage=600))
    impatient = kube.start([task], patience=Patience(outage=0))
    kube.server.stop()
    impatient.wait()
    wait_until(lambda: any("management cluster" in text for text in kube.activities), "the outage is reported")
    kube.server.start()
    with pytest.raises(Unreachable) as raised:
        impatient.result()
    assert "keep running" in raised.value.changed
    assert [kube.finish(task)] == patient.result()


def test_management_cluster_gets_a_local_command_instead_of_a_job(kube):
    task = replace(kube.task("recover"), cluster=replace(kube.fleet.clusters[0], management=True))
    assert (kube.run([task])[0].next_args, kube.jobs()) == (("recover",), [])


def test_timeout_bounds_the_wait_for_a_pod_and_keeps_an_earlier_attempt(kube):
    unrelated, tasks = kube.task(index=2), [kube.task(index=index, timeout=1) for index in range(2)]
    kube.run([unrelated], wait=False)
    kube.set_status(kube.pod(unrelated), "Running")
    results.store(kube.records, results.of_task(tasks[1], "unreachable", 5, "no route"))
    ended = kube.run(tasks, patience=Patience(start=0))
    assert {result.cluster: result.state for result in ended} == {"a": "failed", "b": "unreachable"}
    assert len(kube.jobs()) == 1


def test_impersonation_and_server_name_apply(kube):
    def user(server_name):
        config = json.loads(kube.server.kubeconfig.read_text())
        config["users"][0]["user"] |= {"as": "值班", "as-groups": ["system:masters"], "as-user-extra": {"a/b": ["c"]}}
        config["clusters"][0]["cluster"]["tls-server-name"] = server_name
        kube.target.kubeconfig.write_text(json.dumps(config))
        with kube.engine() as engine:
            return engine.user()

    kube.target = Target(kube.root / "kubeconfig")
    assert user("127.0.0.1") == "值班"
    with pytest.raises(Unreachable, match="certificate"):
        user("other.invalid")
