"""Jobs from the built image, on a kubeadm management cluster, check, back up and recover another lab over ssh."""

import json
import os
import secrets
import signal

import pytest

from lab.lab import Lab
from lab.machines import network
from lab.servers import minio
from lab.setups import management
from requorum.features.fleet import results
from requorum.features.fleet.definition import fleet_file
from requorum.features.fleet.engine import Task
from requorum.features.fleet.jobs import manifests
from requorum.features.fleet.jobs.protocol import EXIT_NO_RETRY, EXIT_RETRY
from requorum.features.fleet.reports import Approval
from tests.features.backups.signing import new_signer

from . import disk_damage
from .fleet_jobs import JobFleet
from .test_backup_schedule import s3_store, verified
from .test_packages import build
from .world import break_all_members

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(2400), pytest.mark.slow]

APPROVE = ("approve", "site", "--yes", "--confirm", "site")
KILLED = 128 + signal.SIGKILL


@pytest.fixture(scope="module")
def hub(tmp_path_factory):
    """A management cluster of one host, with the image loaded."""
    (image,) = build(tmp_path_factory.mktemp("dist"), "image").glob("*.oci.tar")
    name = f"fleet-hub-{os.environ.get('PYTEST_XDIST_WORKER', 'alone')}"
    Lab.remove(name)
    try:
        lab = Lab.up(name, hosts=1, kubeadm=True, management=True)
        management.set_up(lab, image)
        yield lab
    finally:
        Lab.remove(name)


@pytest.fixture
def fleet(hub, up, request):
    """A fleet that was installed from its manifests. An indirect parameter gives the options of its lab."""
    fleet = JobFleet(f"lab-{secrets.token_hex(3)}", hub, up(**getattr(request, "param", {})))
    management.grant_access(hub, [fleet.world.lab])
    fleet.write(every={"check": "never", "backup": "never"})
    path = fleet.world.folder / "manifests.yaml"
    path.write_text(fleet.run("manifests"))
    hub.kubectl("apply", "-f", str(path))
    yield fleet
    print(fleet.kubectl("logs", "--prefix", "--tail=40", "--ignore-errors"))
    fleet.kubectl("delete", "cronjobs,jobs")


def assert_recovered(fleet, row, verdict):
    assert row["state"] == "recovered", row
    result = row["results"][-1]
    assert (result["verdict"], result["approval"]["by"]) == (verdict, "kubernetes-admin")
    fleet.world.assert_recovered(result["plan"])


def plan_rebuild(fleet):
    """Damage every member, and return the plan that waits for approval."""
    break_all_members(fleet.world)
    row = fleet.recover(codes=(4,))
    assert row["state"] == "needs-approval", row
    assert fleet.objects("jobs", "recover") == []
    return row["results"][0]["plan"]


def test_replacement_of_a_killed_pod_finishes_the_run(fleet):
    """The members crash in a loop until the approval. The pod dies while it moves their data."""
    plan = plan_rebuild(fleet)
    child = fleet.start(*APPROVE)
    os.kill(fleet.wait_for_step(child, "set-aside"), signal.SIGKILL)
    assert fleet.world.left_over()
    row = fleet.end(child)
    assert_recovered(fleet, row, "rebuild")
    assert row["results"][0]["plan"] == plan
    assert fleet.exit_codes("recover") == [KILLED, 0]
    (job,) = fleet.objects("jobs", "recover")
    assert f"--digest={plan['digest']}" in job["spec"]["template"]["spec"]["containers"][0]["args"]
    print(fleet.world.audit_writes()["acknowledged"], "acknowledged writes, none lost")


@pytest.mark.parametrize("fleet", [{"hosts": 1}], indirect=True, ids=["one-host"])
def test_jobs_back_up_to_s3_check_and_restore(fleet, monkeypatch):
    world = fleet.world
    with world.writing():
        pass
    signing_key = world.folder / "signing"
    with s3_store(world, monkeypatch, **new_signer(signing_key)) as (store, _):
        management.write_secret(fleet.hub, "files", {"site.signing-key": signing_key.read_text()})
        variables = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_EC2_METADATA_DISABLED")
        management.write_secret(fleet.hub, "s3", {name: os.environ[name] for name in variables})
        fleet.write(every={"check": "1d", "backup": "1d"}, env_secret="s3", files_secret="files")
        assert fleet.row("status")["overdue"] == ["check", "backup"]
        fleet.row("backup", codes=(3,))  # it warns that the backup is not encrypted
        assert len(verified(store)) == 1
        (checked,) = fleet.row("check")["results"]
        assert [problem for problem in checked["details"] if "has known bugs" not in problem] == []
        assert fleet.exit_codes("backup") == fleet.exit_codes("check") == [0]

        public = fleet.kubectl("get", "jobs,pods,configmaps", "-o", "json") + fleet.kubectl("logs", "--tail=-1")
        key = (fleet.hub.directory / "keys/id").read_text().splitlines()[3]
        assert not [
            secret for secret in (key, signing_key.read_text().splitlines()[4], minio.SECRET_KEY) if secret in public
        ]

        status = fleet.row("status")
        assert status["overdue"] == []
        fleet.kubectl("delete", "jobs", "--cascade=foreground")
        assert fleet.objects("pods") == []
        assert fleet.row("status")["results"] == status["results"]

        world.lab.cut()
        disk_damage.wipe(world.disk("node1"))
        world.no_autostart()
        world.lab.boot()
        assert fleet.recover(codes=(4,))["state"] == "needs-approval"
        assert_recovered(fleet, fleet.row(*APPROVE), "rebuild")


@pytest.mark.parametrize("fleet", [{"hosts": 1, "jump": True}], indirect=True, ids=["bastion"])
def test_undamaged_cluster_starts_without_approval(fleet):
    fleet.world.write_until_cut()
    fleet.world.no_autostart()
    fleet.world.lab.boot()
    assert_recovered(fleet, fleet.recover(), "start as is")


def test_second_pod_does_not_act_while_the_first_is_alive(fleet):
    """The pod is removed while its process still exists, as when a running node is deleted."""
    plan_rebuild(fleet)
    child = fleet.start(*APPROVE)
    first = fleet.wait_for_step(child, "set-aside")
    os.kill(first, signal.SIGSTOP)
    try:
        fleet.kubectl("delete", "pods", "--wait=false", operation="recover")  # starts the kubelet's grace period
        before = fleet.world.fingerprints()
        (pod,) = (pod["metadata"] for pod in fleet.objects("pods", "recover"))
        patch = ("-p", json.dumps({"metadata": {"finalizers": None}}))
        fleet.hub.kubectl("-n", pod["namespace"], "patch", "pod", pod["name"], *patch)
        fleet.hub.kubectl("-n", pod["namespace"], "delete", "pod", pod["name"], "--force")
        fleet.wait_for_log("for a process from an earlier connection")
        assert len(fleet.journals()) == 2
        assert fleet.world.fingerprints() == before
    finally:
        os.kill(first, signal.SIGKILL)
    assert_recovered(fleet, fleet.end(child), "rebuild")


def test_evicted_recovery_finishes_without_the_operator(fleet):
    plan = plan_rebuild(fleet)
    child = fleet.start(*APPROVE)
    pid = fleet.wait_for_step(child, "fence")
    child.kill()
    os.kill(pid, signal.SIGTERM)
    assert fleet.exit_codes("recover") == [EXIT_RETRY, 0]
    fleet.world.assert_recovered(plan)
    assert fleet.row("status")["state"] == "recovered"


@pytest.mark.parametrize("fleet", [{"hosts": 1}], indirect=True, ids=["one-host"])
def test_cron_job_ends_an_overdue_check(fleet):
    fleet.write(every={"check": "1m", "backup": "never"})
    assert fleet.row("status")["overdue"] == ["check"]
    fleet.run("schedule", "--kubeconfig", fleet.hub.kubeconfig)
    assert set(fleet.exit_codes("check")) == {0}
    fleet.run("schedule", "--remove", "--kubeconfig", fleet.hub.kubeconfig)
    assert fleet.objects("cronjobs") == []
    assert fleet.row("status")["last_check"]


@pytest.mark.parametrize("fleet", [{"hosts": 1}], indirect=True, ids=["one-host"])
def test_management_cluster_is_refused(fleet):
    """Without its flag, it is recognized by its address, and at another address by its ServiceAccount key.

    The test creates the Jobs itself, because `fleet recover` makes no plan for a healthy cluster.
    """
    inventory, node = fleet.world.folder / "hub.yaml", fleet.hub.hosts[0].address
    fleet.hub.ssh("node1", f"ip address replace {node}0/32 dev host0")
    approval = Approval(digest="sha256:0", by="operator", at=results.now())
    for address in (node, f"{node}0"):
        host = {"address": address, "user": "root", "ssh_args": ["-o", f"HostKeyAlias={node}"]}
        inventory.write_text(json.dumps({"schema": "requorum/Inventory/v1", "hosts": {"node1": host}}))
        fleet.write(cluster={"inventory": str(inventory)})
        loaded = fleet_file.load(fleet.world.folder / "fleet.yaml")
        task = Task(operation="recover", cluster=loaded.clusters[0], batch=secrets.token_hex(4), approval=approval)
        fleet.hub.kubectl("create", "-f", "-", stdin_json=manifests.for_task(loaded, task)[-1])
        assert fleet.exit_codes("recover") == [EXIT_NO_RETRY]
        assert [result["code"] for result in fleet.row("status", codes=(4,))["results"]] == ["management-cluster"]
        fleet.kubectl("delete", "jobs,pods,configmaps")
    assert fleet.recover()["state"] in ("ok", "warning")


@pytest.mark.parametrize("fleet", [{"no_python": ("node3",)}], indirect=True, ids=["one-without-python"])
def test_run_finishes_after_the_pods_node_loses_power(fleet):
    """The hosts get no notice that the pod's ssh connections have ended."""
    plan, hub = plan_rebuild(fleet), fleet.hub
    child = fleet.start(*APPROVE)
    os.kill(fleet.wait_for_step(child, "set-aside"), signal.SIGSTOP)
    child.kill()
    for host in fleet.world.hosts:  # let pending replies arrive, because resending one would reveal the loss
        fleet.world.lab.ssh(host.name, "sync")
    network.drop_interface(hub.name, hub.hosts[0].machine.machine)  # or the kernel would close the connections
    hub.cut()
    hub.boot()
    hub.wait_api()
    assert fleet.exit_codes("recover")[-1] == 0
    fleet.world.assert_recovered(plan)
