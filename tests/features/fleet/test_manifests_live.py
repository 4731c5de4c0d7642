"""A real API server judges the manifests and issues a pod's token."""

import json
import subprocess
from dataclasses import replace

import pytest

from lab.programs import LabError
from lab.servers import apiserver
from requorum.base.errors import Refused
from requorum.features.fleet.jobs import management, manifests, protocol
from requorum.operations.hosts import HostSelection
from tests.features.fleet.pod_inputs import fleet_of, mount, task_for, write_inventory

pytestmark = [pytest.mark.etcd, pytest.mark.slow]
NAMESPACE = "/api/v1/namespaces/requorum"


def apply(server, objects):
    document = json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})
    done = server.kubectl("apply", "--server-side", "--validate=strict", "-f", "-", stdin=document)
    assert (done.returncode, done.stderr) == (0, "")


@pytest.fixture(scope="module")
def server(etcd_dir, tmp_path_factory):
    directory = tmp_path_factory.mktemp("api")
    with apiserver.running(directory, etcd_dir, flags={"authorization-mode": "RBAC"}) as running:
        apply(running, manifests.base(fleet_of(task_for(directory).cluster)))
        labels = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("warn", "enforce")}
        running.request("PATCH", NAMESPACE, {"metadata": {"labels": labels}})
        yield running


@pytest.mark.parametrize(("name", "period"), [("北京", 60), ("-$(A) <b>/" + "x" * 200, 5000), ("0", 90 * 86400)])
def test_objects_are_valid_restricted_and_immutable(server, tmp_path, name, period):
    task = replace(task_for(write_inventory(tmp_path), name=name), timeout=0.5)
    fleet = fleet_of(task.cluster, env_secret="env", files_secret="files", image_pull_secret="pull")
    fleet = replace(fleet, name=name, check_every=period)
    check, recover = (manifests.for_task(fleet, replace(task, operation=kind))[-1] for kind in ("check", "recover"))
    apply(server, [*manifests.everything(fleet, fleet.clusters, print), check, recover])
    pod = recover["spec"]["template"]["spec"]
    server.request("POST", f"{NAMESPACE}/pods?dryRun=All", {"metadata": {"name": "pod"}, "spec": pod})
    pod["containers"][0]["env"][0]["value"] = "{}"
    with pytest.raises(LabError, match=r"spec\.template: Invalid"):
        server.request("PATCH", f"/apis/batch/v1/namespaces/requorum/jobs/{recover['metadata']['name']}", recover)


def test_account_can_use_only_its_own_config_maps(server):
    actions = ("update configmaps", "get secrets", "create jobs", "create pods", "get configmaps -n default")
    account = ("--as=system:serviceaccount:requorum:requorum", "-n", "requorum")
    answers = [server.kubectl("auth", "can-i", *account, *action.split()).stdout.strip() for action in actions]
    assert answers == ["yes", "no", "no", "no", "no"]


def test_management_cluster_is_detected_by_its_signing_key(server, tmp_path, monkeypatch):
    def public_key(name):
        argv = ["openssl", "x509", "-pubkey", "-noout", "-in", server.directory / "pki" / name]
        return {"sa.pub": subprocess.check_output(argv, text=True)}

    monkeypatch.setenv(protocol.ROOT_VARIABLE, str(tmp_path))
    mount(protocol.SERVICE_ACCOUNT, {"token": server.kubectl("create", "token", "requorum", "-n", "requorum").stdout})
    path = write_inventory(tmp_path, hosts={"m1": {"local": True}})
    where = HostSelection(inventory_path=path)
    mount("/etc/kubernetes/pki", public_key("ca.pem"))
    management.require_outside(task_for(path, "plan"), where)
    mount("/etc/kubernetes/ssl", public_key("member-api.pem"))
    management.require_outside(task_for(path, "backup"), where)
    with pytest.raises(Refused) as caught:
        management.require_outside(task_for(path, "plan"), where)
    assert caught.value.code == "management-cluster"
