"""Listing and cordoning with the real kubectl, against a real API server."""

import json
import os
import subprocess

import pytest

from lab.datasets import nodeobjects
from lab.servers import apiserver
from lab.servers.apiserver import NODES
from requorum.base.errors import RequorumError
from requorum.features.power import nodes
from requorum.features.rehearsal.cluster import free_ports
from requorum.hosts.connection import LocalConnection
from requorum.runs.kubernetes.kubectl import Kubectl

pytestmark = pytest.mark.slow
NAMES = [nodeobjects.node_name(number) for number in range(45)]
STRIP = {"metadata": {"managedFields": [{}]}}
POD = {"containers": [{"name": "app", "image": "app"}]}


@pytest.fixture(scope="module")
def server(etcd_dir, tmp_path_factory):
    with apiserver.running(tmp_path_factory.mktemp("api"), etcd_dir) as running:
        yield running


def register(server, count):
    server.request("DELETE", NODES)
    for number in range(count):
        server.request("POST", NODES, nodeobjects.node(number))


@pytest.fixture
def kubectl(server, monkeypatch):
    monkeypatch.setenv("PATH", f"{server.binaries}:{os.environ['PATH']}")
    monkeypatch.setenv("KUBECACHEDIR", str(server.directory / "cache"))
    register(server, 3)
    return Kubectl(host=LocalConnection(), kubeconfig=str(server.kubeconfig))


def cordoned_by_us(kubectl, recorded=()):
    return [node.name for node in nodes.list_nodes(kubectl) if node.cordoned_by_us(recorded)]


def test_cordon_covers_all_pages_with_the_control_plane_last(server, kubectl):
    register(server, len(NAMES))
    kubectl.run("label", "node", NAMES[0], "node-role.kubernetes.io/control-plane=")
    nodes.set_cordoned(kubectl, [*kubectl.items(NODES, page_size=20)], cordon=True)
    assert server.node_names(cordoned=True) == NAMES
    assert max(nodes.list_nodes(kubectl), key=lambda node: int(node.metadata.resource_version)).name == NAMES[0]


def test_a_node_that_was_deleted_meanwhile_is_skipped(server, kubectl):
    listed = nodes.list_nodes(kubectl)
    server.request("DELETE", f"{NODES}/{NAMES[0]}")
    nodes.set_cordoned(kubectl, listed, cordon=True)
    assert cordoned_by_us(kubectl) == NAMES[1:3]


def test_cordon_ownership_is_tracked_without_managed_fields(server, kubectl):
    for name in NAMES[:3]:
        assert "managedFields" not in server.request("PATCH", f"{NODES}/{name}", STRIP)["metadata"]
    kubectl.run("cordon", NAMES[2])
    nodes.set_cordoned(kubectl, nodes.list_nodes(kubectl)[:2], cordon=True)
    assert cordoned_by_us(kubectl) == NAMES[:2]
    server.request("PATCH", f"{NODES}/{NAMES[1]}", STRIP)
    assert (cordoned_by_us(kubectl), cordoned_by_us(kubectl, NAMES[:2])) == (NAMES[:1], NAMES[:2])
    nodes.set_cordoned(kubectl, nodes.list_nodes(kubectl)[:2], cordon=False)
    assert server.node_names(cordoned=True) == NAMES[2:3]


def test_the_record_does_not_override_another_owner(kubectl):
    kubectl.run("cordon", NAMES[0])
    assert cordoned_by_us(kubectl, NAMES) == []


def test_node_rejected_by_a_proxy_does_not_block_the_others(server, kubectl, tmp_path):
    (port,) = free_ports(1)
    config = json.loads(server.kubeconfig.read_text())
    config["clusters"][0]["cluster"] = {"server": f"http://127.0.0.1:{port}/clusters/a"}
    (tmp_path / "config").write_text(json.dumps(config))
    flags = [
        f"--kubeconfig={server.kubeconfig}",
        f"--port={port}",
        "--api-prefix=/clusters/a/",
        f"--reject-paths={NAMES[0]}",
    ]
    with subprocess.Popen(["kubectl", "proxy", *flags], stdout=subprocess.PIPE) as proxy:
        try:
            proxy.stdout.readline()
            proxied = Kubectl(host=LocalConnection(), kubeconfig=str(tmp_path / "config"))
            with pytest.raises(RequorumError, match="Forbidden"):
                nodes.set_cordoned(proxied, nodes.list_nodes(proxied), cordon=True)
        finally:
            proxy.kill()
    assert cordoned_by_us(kubectl) == NAMES[1:3]


def test_pods_are_selected_by_node(server, kubectl):
    for name, node in zip("ab", NAMES, strict=False):
        pod = {"metadata": {"name": name}, "spec": {**POD, "nodeName": node}}
        server.request("POST", "/api/v1/namespaces/default/pods", pod)
    assert nodes.pods_on(kubectl, NAMES[1]) == ["default/b"]


def test_paused_and_manual_rollouts_are_not_reported(server, kubectl):
    labels = {"app": "a"}
    base = {
        "replicas": 5,
        "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": POD},
    }
    status = {"replicas": 5, "updatedReplicas": 2, "desiredNumberScheduled": 5, "updatedNumberScheduled": 2}
    for resource, name, spec in (
        ("deployments", "plain", {}),
        ("deployments", "paused", {"paused": True}),
        ("statefulsets", "plain", {}),
        ("statefulsets", "manual", {"updateStrategy": {"type": "OnDelete"}}),
        ("statefulsets", "at-partition", {"updateStrategy": {"rollingUpdate": {"partition": 3}}}),
        ("statefulsets", "above-partition", {"updateStrategy": {"rollingUpdate": {"partition": 2}}}),
        ("daemonsets", "plain", {}),
        ("daemonsets", "manual", {"updateStrategy": {"type": "OnDelete"}}),
    ):
        path = f"/apis/apps/v1/namespaces/default/{resource}"
        server.request("POST", path, {"metadata": {"name": name}, "spec": base | spec})
        server.request("PATCH", f"{path}/{name}/status", {"status": status})
    assert [workload.title for workload in nodes.rollouts(kubectl)] == [
        "deployment default/plain",
        "statefulset default/above-partition",
        "statefulset default/plain",
        "daemonset default/plain",
    ]
