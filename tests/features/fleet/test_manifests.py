"""The Jobs and CronJobs of a fleet."""

import itertools
from dataclasses import replace

import pytest

from requorum.base.errors import Refused, UsageError
from requorum.cli.fleet.job import job as job_command
from requorum.features.fleet.jobs import management, manifests, protocol
from requorum.features.fleet.reports import Approval
from requorum.operations.hosts import HostSelection
from tests.cli.process import Requorum
from tests.features.backups.recovery_site import new_key
from tests.features.fleet.pod_inputs import fleet_of, task_for, write_inventory


@pytest.fixture
def task(tmp_path):
    return task_for(write_inventory(tmp_path))


def test_recovery_has_one_name_no_deadline_and_its_digest_in_the_arguments(task):
    recover = replace(task, operation="recover", timeout=5, approval=Approval(digest="sha256:ab", by="me", at="now"))
    job = manifests.for_task(fleet_of(task.cluster), recover)[-1]
    pod = job["spec"]["template"]["spec"]
    assert "--digest=sha256:ab" in pod["containers"][0]["args"]
    assert "activeDeadlineSeconds" not in job["spec"] | pod
    assert job["spec"]["podReplacementPolicy"] == "Failed"
    assert job["metadata"]["name"] == protocol.job_name("test", replace(recover, batch="b2"))
    assert protocol.job_name("test", task) != protocol.job_name("test", replace(task, batch="b2"))


def test_output_does_not_depend_on_the_checkout_directory(task, tmp_path):
    (tmp_path / "copy").mkdir()
    clusters = task.cluster, task_for(write_inventory(tmp_path / "copy")).cluster
    first, second = (manifests.everything(fleet_of(cluster), [cluster], print) for cluster in clusters)
    assert first == second


def test_cluster_without_a_store_is_still_checked(tmp_path):
    fleet, skipped = fleet_of(task_for(write_inventory(tmp_path, backups={})).cluster), []
    (check,) = manifests.scheduled(fleet, fleet.clusters, lambda _, err: skipped.append(err.code))
    assert skipped == ["not-portable"]
    assert manifests.scheduled(replace(fleet, backup_every=0), fleet.clusters, print) == [check]


def test_missing_image_or_inventory_is_never_skipped(task, tmp_path):
    for fleet in (fleet_of(task.cluster, image=""), fleet_of(task_for(tmp_path / "missing").cluster)):
        with pytest.raises(UsageError):
            manifests.everything(fleet, fleet.clusters, print)


def test_image_option_completes_a_new_fleet_file(task, tmp_path):
    requorum = Requorum(tmp_path, in_process=True)
    requorum("fleet", "init", task.cluster.inventory.parent, code=0)
    assert "--image" in requorum("fleet", "manifests", code=2).hint
    assert requorum("fleet", "manifests", "--image", "example/requorum:7", code=0).out.count("example/requorum:7") == 2
    assert "--image" in requorum("fleet", "manifests", "--image", "https://example", code=2).err
    assert "--namespace" in requorum("fleet", "manifests", "--image", "requorum", "-n", "a/b", code=2).err


@pytest.mark.parametrize("minutes", [1, 7, 45, 60, 90, 300, 360, 1439, 1440, 2880, 7200, 10080, 43200])
def test_schedule_never_waits_longer_than_the_period(minutes):
    minute, hour, day, month, weekday = manifests.cron_schedule(minutes * 60, "a").split()
    fields = ((weekday, 7), (hour, 24), (minute, 60))
    values = [range(size) if text == "*" else map(int, text.split(",")) for text, size in fields]
    times = [days * 1440 + hours * 60 + rest for days, hours, rest in itertools.product(*values)]
    longest = max(after - before for before, after in itertools.pairwise([*times, times[0] + 10080]))
    assert (day, month) == ("*", "*")
    assert min(minutes, 10080) / 2 <= longest <= minutes


def test_schedules_are_spread_over_the_day():
    assert len({manifests.cron_schedule(86400, str(number)) for number in range(200)}) > 170


@pytest.mark.parametrize("operation", ["check", "plan"])
def test_marked_management_cluster_is_checked_but_not_recovered(task, operation):
    task = replace(task, operation=operation, cluster=replace(task.cluster, management=True))
    assert manifests.for_task(fleet_of(task.cluster), task)
    with pytest.raises(Refused) as caught:
        manifests.for_task(fleet_of(task.cluster), replace(task, operation="recover"))
    assert caught.value.code == "management-cluster"


def test_own_node_is_refused_unless_the_address_is_behind_a_bastion(tmp_path, monkeypatch):
    monkeypatch.setenv(protocol.ROOT_VARIABLE, str(tmp_path))
    monkeypatch.setenv(protocol.NODE_VARIABLE, "127.0.0.1")
    path = write_inventory(tmp_path, hosts={"127.0.0.1": {"ssh_args": ["-J", "gate"]}})
    management.require_outside(task_for(path, "plan"), HostSelection(inventory_path=path))
    with pytest.raises(Refused):
        management.require_outside(task_for(write_inventory(tmp_path), "plan"), HostSelection(inventory_path=path))


def test_default_engine_points_to_configured_jobs(task, tmp_path):
    (tmp_path / "fleet.yaml").write_text(f"clusters: [{task.cluster.inventory.name}]\nkubernetes: {{image: requorum}}")
    requorum = Requorum(tmp_path, in_process=True)
    assert "--engine kubernetes" in requorum("fleet", "status", "-o", "json", code=3).err
    assert requorum("fleet", "status", "--engine", "local", code=3).err == ""


@pytest.mark.parametrize(("assigned", "ids"), [(False, {"runAsUser", "runAsGroup", "fsGroup"}), (True, set())])
def test_the_platform_can_assign_the_user(task, assigned, ids):
    (job,) = manifests.for_task(fleet_of(task.cluster, assigned_user=assigned), task)
    assert job["spec"]["template"]["spec"]["securityContext"].keys() == {"runAsNonRoot", "seccompProfile", *ids}


def test_an_archive_gets_a_deployment_if_a_pod_can_reach_its_store(tmp_path):
    def scheduled(store):
        backups = {"stores": [store], "recipients": [new_key(tmp_path / "key")[0][1]], "archive": {"every": "5s"}}
        fleet = replace(fleet_of(task_for(write_inventory(tmp_path, backups=backups)).cluster), backup_every=0)
        return manifests.scheduled(fleet, fleet.clusters, lambda _, err: skipped.append(err.code))[1:]

    skipped = []
    (deployment,) = scheduled("vault:/backups")
    args = deployment["spec"]["template"]["spec"]["containers"][0]["args"]
    assert job_command.make_context("job", args[2:]).params["follow"]
    assert (scheduled("/backups"), skipped) == ([], ["not-portable"])
