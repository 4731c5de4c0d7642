"""The runbook stops only the member's own pod, because the host may also run another cluster's etcd."""

import shlex

import pytest

from requorum.deployments.staticpod import manual_commands
from requorum.deployments.staticpod.values import StaticPodDeployment


@pytest.mark.parametrize(
    ("socket", "selector"),
    [
        ("/containerd.sock", 'labels."io.kubernetes.pod.name"==etcd-cp1,'),
        ("/crio.sock", "--label=io.kubernetes.pod.name=etcd-cp1 "),
    ],
)
def test_fence_selects_containers_by_pod_name(socket, selector):
    deployment = StaticPodDeployment(manifests=("/manifests/etcd.yaml",), pod="etcd-cp1", socket=socket)
    words = shlex.split("\n".join(manual_commands.fence(deployment, "r1")), comments=True)
    assert "pkill" not in words
    assert selector in " ".join(words)
