"""CronJobs on a real API server follow the fleet file."""

import json
from collections import Counter
from dataclasses import replace

import pytest

from requorum.features.fleet import results
from requorum.features.fleet.engine import Progress, Scope
from requorum.features.fleet.jobs import namespace, protocol
from requorum.features.fleet.jobs.tracker import Patience
from requorum.features.fleet.workflows.status import status
from tests.cli.process import Requorum, wait_until
from tests.features.backups.recovery_site import new_key
from tests.features.fleet import clusters
from tests.features.fleet.pod_inputs import STORES, write_inventory

pytestmark = pytest.mark.slow


def test_cron_jobs_follow_the_fleet_file(kube):
    def changes(fleet, count=None, remove=False):
        lines = namespace.apply_schedule(fleet, fleet.clusters[:count], kube.target, remove=remove, skipped=print)
        return Counter(line.split()[1] for line in lines)

    assert changes(replace(kube.fleet, name="other"), 1) == {"created": 2}
    assert changes(kube.fleet) == {"created": 6}
    assert changes(kube.fleet, 1) == {"unchanged": 2}
    smaller = replace(kube.fleet, clusters=kube.fleet.clusters[:2], check_every=3600, backup_every=0)
    assert changes(smaller) == {"configured": 2, "deleted": 4}
    assert changes(smaller, 1, remove=True) == {"deleted": 1}
    assert changes(smaller, remove=True) == {"deleted": 1}
    assert len([*kube.api.list("CronJob")]) == 2


def test_bad_inventories_keep_their_cron_jobs_and_block_no_others(kube):
    requorum = Requorum(kube.root, in_process=True)
    requorum("fleet", "schedule", "a", *kube.options, code=0)
    kube.fleet.clusters[0].inventory.write_text("hosts: [")
    write_inventory(kube.root / "b", backups={})
    ended = requorum("fleet", "schedule", *kube.options, code=3)
    assert (ended.out.count("created"), ended.err.count("warning:"), len([*kube.api.list("CronJob")])) == (3, 4, 5)
    assert requorum("fleet", "manifests", code=2).out == ""


def first_row(kube, **options):
    fleet = replace(kube.fleet, backup_every=0)
    with kube.engine(**options) as engine:
        return status(Scope(fleet=fleet, clusters=fleet.clusters[:1], engine=engine, progress=Progress())).clusters[0]


def test_status_explains_a_scheduled_job_that_stores_no_result(kube):
    task, earlier = kube.task(), dict.fromkeys(("started", "finished"), "2020-01-01T00:00:00Z")
    results.store(kube.records, results.of_task(task, "ok", 0, "healthy", **earlier))
    kube.fire_cron_job("nightly")
    pod = kube.pod(task)
    assert (first_row(kube).exit_code, first_row(kube, patience=Patience(stalled=0)).state) == (0, "failed")
    kube.set_status(pod, "Pending", {"waiting": {"reason": "ImagePullBackOff"}})
    row = first_row(kube)
    assert (row.state, "ImagePullBackOff" in row.summary, bool(row.last_check)) == ("failed", True, True)
    kube.end(pod, 4, message="exec format error")
    wait_until(lambda: kube.jobs()[0].phase == "failed", "the Job fails")
    assert "exec format error" in first_row(kube).summary
    for batch, state, code in (("nightly", "down", 1), ("later", "ok", 0)):
        results.store(kube.records, results.of_task(kube.task(batch=batch), state, code, ""))
        assert first_row(kube).state == state


@pytest.fixture
def archived(kube):
    """Give the first cluster an archive, and return its backup settings."""
    (_, recipient), _ = new_key(kube.root / "key")
    settings = STORES | {"recipients": [recipient], "archive": {"every": "1s"}}
    write_inventory(kube.root / "a", backups=settings)
    return settings


def test_deployments_follow_the_inventories(kube, archived):
    def changes(settings, remove=False):
        write_inventory(kube.root / "a", backups=settings)
        lines = namespace.apply_schedule(kube.fleet, kube.fleet.clusters, kube.target, remove=remove, skipped=print)
        return [line.split()[1] for line in lines if line.startswith("deployment/")]

    assert changes(archived) == ["created"]
    assert changes(archived) == ["unchanged"]
    assert changes(archived | {"archive": "a mistake"}) == []
    assert changes(archived | {"archive": {"every": "1m"}}) == ["configured"]
    assert changes(STORES) == ["deleted"]
    assert changes(archived) + changes(archived, remove=True) == ["created", "deleted"]


def test_archiver_pod_ships_and_hides_no_stuck_job(kube, archived, tmp_path, etcd_dir):
    kube.fire_cron_job("nightly")
    wait_until(lambda: [*kube.api.list("Pod", protocol.ARCHIVER)], "the Deployment has a pod", 120)
    (pod,) = kube.api.list("Pod", protocol.ARCHIVER)
    kube.set_status(pod, "Running")
    assert first_row(kube, patience=Patience(stalled=0)).state == "failed"
    with clusters.running(tmp_path / "real", etcd_dir, 1) as real:
        with real.clusters["c1"].inventory.open("a") as inventory:
            inventory.write(f"backups: {json.dumps(archived | {'stores': [str(tmp_path / 'store')]})}\n")
        requorum, args = kube.container(pod, real.clusters["c1"])
        requorum.start(*args)
        try:
            wait_until(lambda: len([*tmp_path.glob("store/*/wal/*/*.wal")]) > 1, "the pod keeps shipping", 120)
            wait_until(lambda: results.load(kube.records, "archive", "a"), "the pod stores a result")
        finally:
            requorum.kill_all()
    assert results.load(kube.records, "archive", "a").succeeded
