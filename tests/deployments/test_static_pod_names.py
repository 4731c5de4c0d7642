"""The fence check distinguishes a member's manifest from that of another etcd on the same host."""

import json

import pytest

from requorum.deployments.staticpod import driver
from requorum.deployments.staticpod.values import StaticPodDeployment
from requorum.hosts.connection import LocalConnection


@pytest.mark.parametrize(
    ("name", "data_dir", "node", "expected"),
    [
        ("etcd", "/main", "cp1", False),
        ("etcd", "/events", "cp1", True),
        ("etcd-events", "/main", "cp1", True),
        ("etcd-events", "/main", "", True),
    ],
)
def test_manifest_must_share_the_pod_name_or_data_dir(tmp_path, name, data_dir, node, expected):
    container = {"command": ["etcd", "--data-dir=/data"], "volumeMounts": [{"name": "data", "mountPath": "/data"}]}
    spec = {"containers": [container], "volumes": [{"name": "data", "hostPath": {"path": data_dir}}]}
    path = tmp_path / "pod.yaml"
    path.write_text(json.dumps({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}))
    deployment = StaticPodDeployment(pod="etcd-events-cp1", node=node)
    assert driver._may_start_member(LocalConnection(), path, deployment, "/events") is expected
