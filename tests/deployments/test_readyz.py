"""The readiness probe against a real API server that rejects anonymous requests."""

import json

import pytest

from lab.servers import apiserver
from requorum.base.runtime.polling import wait_until
from requorum.deployments.controlplane import readiness
from requorum.deployments.staticpod.values import ControlPod
from requorum.hosts.system import processes
from tests.hosts.test_hosts import host as host

pytestmark = pytest.mark.slow


def test_a_server_without_etcd_is_not_ready(host, tmp_path, etcd_dir):
    flags = {"anonymous-auth": "false", "authorization-mode": "RBAC", "client-ca-file": tmp_path / "api/pki/ca.pem"}
    with apiserver.running(tmp_path / "api", etcd_dir, flags=flags) as server:
        (argv,) = [
            it.words for it in processes.list_processes() if f"--etcd-servers={server.etcd.client_url}" in it.words
        ]
        container = {"name": "api", "command": argv, "volumeMounts": [{"name": "keys", "mountPath": str(tmp_path)}]}
        spec = {"containers": [container], "volumes": [{"name": "keys", "hostPath": {"path": str(tmp_path)}}]}
        manifest = tmp_path / "api.json"
        manifest.write_text(json.dumps({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "api"}, "spec": spec}))
        pod = ControlPod(manifest=str(manifest), program="kube-apiserver", pod="api", namespace="default", socket="")
        assert readiness.wait(host, [pod]) == ()
        assert processes.stop_holders([server.etcd.data_dir], 0)
        assert wait_until(lambda: "etcd failed" in readiness.diagnose(host, pod), 60)
