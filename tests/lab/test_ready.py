"""``check --ready``, its printable runbook and ``harden`` on lab hosts."""

import shutil
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from . import disk_damage
from .world import World

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(1200), pytest.mark.slow]


def check_ready(world: World, *codes: int) -> dict[str, Any]:
    """Run ``check --ready``, and return its report."""
    return world.end(world.start("check", "--ready", "-o", "json"), codes=codes, no_error_line=True).answer


def finding_names(report: dict[str, Any]) -> set[tuple[str, str]]:
    """Return the subject and name of each finding."""
    return {(finding["subject"], finding["name"]) for finding in report["findings"]}


def test_ready_reports_what_each_host_lacks(up: Callable[..., World]) -> None:
    world = up(no_python=("node1",))
    world.lab.ssh("node2", "mount --bind /dev/null $(command -v etcdctl)")
    world.lab.cut("node3")
    report = check_ready(world, 1)
    assert finding_names(report) == {("node1", "python"), ("node2", "programs"), ("node3", "ssh")}
    assert {"ssh", "host key", "root", "room", "certificates"} <= set(report["hosts"][1]["passed"])


@pytest.mark.parametrize("engine", ["", "podman"])
def test_harden_restarts_no_unit_or_container(up: Callable[..., World], engine: str) -> None:
    world = up(engine=engine)
    pid = world.lab.ssh("node2", "sed -i s/STATE=existing/STATE=new/ /etc/etcd.env; pgrep -x etcd")
    assert "node2: initial-cluster-state is now 'existing'" in world.requorum("harden", *world.yes).out
    world.assert_configured("node2")
    assert world.lab.ssh("node2", "pgrep -x etcd") == pid


@pytest.mark.parametrize("pods", [False, pytest.param(True, marks=pytest.mark.kubeadm)], ids=["units", "static pods"])
def test_printed_runbook_recovers_the_cluster_without_requorum(up: Callable[..., World], pods: bool) -> None:
    """kubeadm's first host has initial-cluster-state=new, which ``harden`` changes only with ``--restart``."""
    world = up(kubeadm=pods)
    if pods:
        world.requorum("harden", *world.yes, codes=(3,))
        world.requorum("harden", "--restart", *world.yes)
        world.assert_configured("node1")
    with world.writing(100):
        report = check_ready(world, 0, 3)
    assert {name for _, name in finding_names(report)} <= {"image-gc"}  # depends on this machine's free disk space
    time.sleep(1)  # the runbook restores only the db, so let etcd commit it
    world.lab.cut()
    for disk in world.disks.values():
        disk_damage.corrupt_applied_entry(disk)
    world.lab.boot()
    for section in report["runbook"]:
        for host, lines in section["commands"].items():
            for line in lines:
                if line.startswith("sha256sum"):
                    shutil.copy(world.disk("node2").db, Path(f"{world.lab.host(host).root}{line.split()[1]}"))
                world.lab.ssh(
                    host, line, check=any(word in line for word in ("etcdutl", "etcdctl", "swapped")), timeout=120
                )
    world.wait_running(*world.disks)
    world.audit_writes()
    if pods:
        world.lab.ssh("node3", "ctr -n k8s.io images remove $(ctr -n k8s.io images list -q | grep kube-scheduler:)")
        assert ("node3", "images") in finding_names(check_ready(world, 1))
