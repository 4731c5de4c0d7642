"""The readiness URL of an API server that runs as a static pod."""

import json

import pytest

from requorum.deployments.controlplane import pods, readiness
from requorum.deployments.staticpod.values import ControlPod
from requorum.hosts.connection import LocalConnection


@pytest.mark.parametrize(("address", "host"), [("::1", "[::1]"), ("::", "127.0.0.1"), ("127.0.0.2", "127.0.0.2")])
def test_url_uses_the_bind_address(tmp_path, address, host):
    path, command = tmp_path / "api.yaml", ["kube-apiserver", f"--bind-address={address}"]
    path.write_text(json.dumps({"apiVersion": "v1", "kind": "Pod", "spec": {"containers": [{"command": command}]}}))
    pod = ControlPod(manifest=str(path), program="kube-apiserver", pod="api", namespace="default", socket="")
    assert readiness.ready_url(pods.read_launch(LocalConnection(), pod)) == f"https://{host}:6443/readyz"
