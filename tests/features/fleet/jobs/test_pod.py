"""A pod's command runs as a process, with the ServiceAccount's token."""

import json
import signal
import socket
from dataclasses import replace

import pytest

from requorum.features.fleet import results
from requorum.features.fleet.jobs import pod, protocol
from requorum.features.fleet.jobs.protocol import EXIT_NO_RETRY, EXIT_RETRY
from requorum.inventory.find import open_inventory
from tests.cli.process import Requorum, wait_until
from tests.features.fleet import clusters
from tests.features.fleet.pod_inputs import write_inventory
from tests.limits import scaled_timeout

pytestmark = pytest.mark.slow


@pytest.fixture
def real(tmp_path, etcd_dir):
    with clusters.running(tmp_path / "real", etcd_dir, 1) as fleet:
        yield fleet


def test_unreachable_host_is_retried_and_warnings_succeed(kube, real):
    task = kube.task(index=2, timeout=600)
    running = kube.start([task])
    kube.execute(task, EXIT_RETRY)
    failure = results.load(kube.records, "check", task.cluster.name)
    assert ("ssh_secret" in failure.hint, failure.next_args[:2]) == (True, ("fleet", "check"))
    kube.execute(task, 0, cluster=real.clusters["c1"])
    (result,) = running.result()
    assert (result.cluster, result.exit_code, kube.jobs()[0].phase) == (task.cluster.name, 3, "complete")


def test_refusal_is_not_retried(kube):
    task = kube.task("recover")
    running = kube.start([task])
    kube.execute(task, EXIT_NO_RETRY)
    assert running.result()[0].state == "refused"
    assert len([*kube.api.list("Pod")]) == 1


def test_management_cluster_is_refused_only_when_it_needs_a_recovery(kube, real):
    def plan(batch, code):
        task = replace(kube.task("plan", batch=batch), cluster=replace(kube.fleet.clusters[0], management=True))
        running = kube.start([task])
        kube.execute(task, code, cluster=real.clusters["c1"])
        return running.result()[0]

    assert plan("healthy", 0).state == "ok"
    real.cut_power()
    refused = plan("down", EXIT_NO_RETRY)
    assert (refused.code, refused.plan) == ("management-cluster", None)


def test_silent_host_costs_one_timeout(kube):
    task = kube.task(timeout=2)
    running = kube.start([task])
    with socket.create_server(("127.0.0.1", kube.ssh_port)):
        kube.execute(task, EXIT_NO_RETRY)
    assert running.result()[0].state == "timed-out"


def test_scheduled_job_stores_a_setup_error_under_its_own_name(kube):
    kube.fire_cron_job("nightly")
    kube.execute(kube.task(), EXIT_NO_RETRY, secret={})
    result = results.load(kube.records, "check", "a")
    assert (result.batch, result.code) == ("nightly", "usage")


def test_new_pod_resumes_a_killed_recovery(kube, real, tmp_path):
    real.cut_power()
    cluster, task, requorum = real.clusters["c1"], kube.task("recover"), Requorum(tmp_path)
    command = requorum.start("fleet", "recover", "a", *kube.options, "--yes", "--confirm", "test", "-o", "json")
    try:
        kube.execute(kube.task("plan"), 0, cluster=cluster)
        pod = kube.pod(task)
        container, args = kube.container(pod, cluster)
        container.killed_at("done", "fence", 1, *args)
        kube.end(pod, 137)
        kube.execute(task, 0, cluster=cluster)
        (row,) = json.loads(requorum.end(command, code=(0, 3)).out)["clusters"]
    finally:
        requorum.kill_all()
    assert row["state"] == "recovered"
    for job in kube.jobs():
        kube.api.delete("Job", job.name)
    result = results.load(kube.records, "recover", "a")
    assert (result.approval.by, result.plan.digest) == ("admin", pod["metadata"]["annotations"][protocol.DIGEST])
    assert cluster.revision() >= result.revision


def test_recovery_survives_an_eviction_and_an_api_outage(kube, real):
    real.cut_power()
    cluster, planning = real.clusters["c1"], kube.start([kube.task("plan")])
    kube.execute(kube.task("plan"), 0, cluster=cluster)
    task = kube.task("recover", digest=planning.result()[0].plan.digest)
    kube.run([task], wait=False)
    pod = kube.pod(task)
    container, args = kube.container(pod, cluster)
    try:
        process = container.stopped_at("done", "fence", 1, *args)
        process.terminate()
        process.send_signal(signal.SIGCONT)
        container.end(process, code=EXIT_RETRY, answers=True)
        assert results.load(kube.records, "recover", "a").state == "unfinished"
        kube.end(pod, EXIT_RETRY)
        container, args = kube.container(kube.pod(task), cluster)
        process = container.stopped_at("done", "lock", 1, *args)
        kube.server.stop()
        try:
            process.send_signal(signal.SIGCONT)
            wait_until(lambda: '"finished"' in container.journal(), "the run finishes without the API server", 60)
        finally:
            kube.server.start()
        container.end(process, code=0)
    finally:
        container.kill_all()
    assert results.load(kube.records, "recover", "a").state == "recovered"


def test_evicted_check_is_retried(kube):
    task = kube.task()
    kube.run([task], wait=False)
    container, args = kube.container(kube.pod(task))
    with socket.create_server(("127.0.0.1", kube.ssh_port)) as host:
        host.settimeout(scaled_timeout(60))
        process = container.start(*args)
        with host.accept()[0]:
            process.terminate()
            container.end(process, code=130)
    assert results.load(kube.records, "check", "a").state == "running"


def test_first_backups_with_one_name_take_turns(kube):
    hosts = {"m1": {"address": "127.0.0.1", "port": kube.ssh_port}}
    path = write_inventory(
        kube.root / "a",
        hosts=hosts,
        backups={"stores": [{"url": "s3://bucket/a", "endpoint": f"http://127.0.0.1:{kube.ssh_port}"}]},
    )
    task = kube.task("backup", timeout=scaled_timeout(60))
    kube.run([task], wait=False)
    container, args = kube.container(kube.pod(task))
    container.more |= {"AWS_ACCESS_KEY_ID": "test", "AWS_SECRET_ACCESS_KEY": "test", "AWS_REGION": "us-east-1"}
    with pod.exclusive_first_backup(kube.api, kube.task("backup", 1), open_inventory(path), print):
        process = container.start(*args)
        assert "first backup of b" in process.stderr.readline()
    container.end(process, code=EXIT_RETRY, answers=True)
    assert results.load(kube.records, "backup", "a").state == "unreachable"
    assert [*kube.api.list("ConfigMap", "app.kubernetes.io/name,!requorum/record")] == []
