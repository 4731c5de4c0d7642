"""Authentication and probes on real hosts: over ssh, without Python, and under a real kubelet."""

import shutil
import subprocess
from pathlib import Path

import pytest
from ruamel.yaml import YAML

from tests.cli.process import warning_codes
from tests.cli.secured import MARK, PASSWORD

from .world import MANIFESTS

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(1800), pytest.mark.slow]

SLOW_DEFRAG = """#!/bin/sh
case "$*" in *defrag) pid=$(pgrep -x etcd); kill -STOP "$pid"; sleep 20; kill -CONT "$pid"; touch /root/stalled;; esac
exec /usr/local/bin/etcdctl.real "$@"
"""
"""An etcdctl wrapper that stalls etcd, as defragmenting a large db does."""


def enable_auth(world, *other_roots):
    """Enable authentication, and return the arguments that supply the root password."""
    lab = world.lab
    tls = (f"--cacert={lab.pki}/ca.pem", f"--cert={lab.pki}/admin-node1.pem", f"--key={lab.pki}/admin-node1-key.pem")
    etcdctl = [f"{lab.options.etcd_dir}/etcdctl", f"--endpoints={lab.endpoints['node1']}", *tls]
    for name in ("root", *other_roots):
        lab.operator([*etcdctl, "user", "add", f"{name}:{PASSWORD}"], check=True)
        lab.operator([*etcdctl, "user", "grant-role", name, "root"], check=True)
    lab.operator([*etcdctl, "auth", "enable"], check=True)
    (world.folder / "password").write_text(PASSWORD)
    return "--etcd-password-file", world.folder / "password"


def test_rebuild_with_auth_leaks_no_password_with_or_without_python(up):
    world = up(no_python=("node1",), minimal_python=("node2",))
    with world.writing(30):
        pass
    login, yes = enable_auth(world), world.yes
    world.requorum("fence", *yes)
    (world.folder / "wrong").write_text("wrong")
    recover = ("recover", *yes, "--source", f"{world.member('node1')}: bare db")
    world.fails("auth-failed", *recover, "--etcd-password-file", world.folder / "wrong")
    report = world.requorum("-vv", *recover, *login, "-o", "json", codes=(3,), seconds=400).answer
    assert report["proof"]["hash"]
    assert "restart-clients" in warning_codes(report)
    searched = [world.folder, *(host.root / "var/log" for host in world.hosts)]
    searched += [path for host in world.hosts for path in host.root.glob("var/lib/*etcd*")]
    assert subprocess.run(["grep", "-rl", "--exclude=password", MARK, *searched], check=False).returncode == 1


@pytest.mark.kubeadm
def test_harden_restarts_a_pod_but_a_slow_defrag_does_not(up):
    world = up(kubeadm=True, hosts=1)
    root, yes = world.lab.host("node1").root, world.yes

    def pid():
        return world.lab.ssh("node1", "pgrep -x etcd", check=False)

    path, before = root / MANIFESTS / "etcd.yaml", pid()
    pod = YAML().load(path)
    (container,) = pod["spec"]["containers"]
    container["livenessProbe"] |= {
        "failureThreshold": 3,
        "initialDelaySeconds": 10,
        "periodSeconds": 2,
        "timeoutSeconds": 2,
    }
    container["command"].append("--listen-client-http-urls=https://127.0.0.1:2399")
    del container["startupProbe"]
    YAML().dump(pod, path.with_name(".new"))
    path.with_name(".new").rename(path)
    world.wait(lambda: pid() not in ("", before), "a new pod", seconds=120)
    world.lab.wait_healthy()
    login, before = enable_auth(world, "kube-apiserver-etcd-client"), pid()
    world.requorum("harden", "--restart", *yes, *login, seconds=400)
    assert pid() != before
    world.requorum("maintain", "--dry-run", *login)  # uses the container's etcdctl

    for name, target in (("etcd", "etcd"), ("etcdutl", "etcdutl"), ("etcdctl", "etcdctl.real")):
        shutil.copy(Path(world.lab.options.etcd_dir, name), root / "usr/local/bin" / target)
    (root / "usr/local/bin/etcdctl").write_text(SLOW_DEFRAG)
    (root / "usr/local/bin/etcdctl").chmod(0o755)
    before = pid()
    world.requorum("maintain", *yes, *login, seconds=400)
    assert (pid(), (root / "root/stalled").exists()) == (before, True)
    world.wait(
        lambda: world.lab.ssh("node1", "systemctl is-active kubelet", check=False).strip() == "active", "kubelet"
    )
