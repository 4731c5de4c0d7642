"""Recovery with containerd 1.6, containerd 2, and a runtime that is accessible only through the CRI."""

import json
from collections.abc import Callable
from pathlib import Path

import pytest

from lab.machines import images, podimages
from requorum.base.shell import ctr
from requorum.hosts.system.image_pins import PIN

from .conftest import KUBERNETES
from .world import World, break_all_members, suspend, unsuspend

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(1200), pytest.mark.kubeadm]

WITH_WARNINGS, REFUSED = 3, 4
CONFIG = "/var/lib/kubelet/config.yaml"
STANDALONE_FLAGS = "--authorization-mode=AlwaysAllow --authentication-token-webhook=false --rotate-certificates=false"
"""Flags for a standalone kubelet. Otherwise it checks its disks only once the API server responds, or after five
minutes.
"""


@pytest.mark.parametrize("version", KUBERNETES)
def test_fenced_pods_survive_image_garbage_collection(up: Callable[..., World], version: str) -> None:
    """A manually started kubelet deletes every image that it can, and there is no registry.

    All pods still come back, the operator is warned, and cleanup removes the pins.
    """
    world = up(kubeadm=True, hosts=1, kubernetes=version)

    def listed() -> str:
        return world.lab.ssh("node1", "ctr -n k8s.io images list")

    break_all_members(world, autostart=False)
    world.lab.ssh("node1", f"sed -i 's/imagefs.available: .*/imagefs.available: 99%/' {CONFIG}")
    world.lab.ssh("node1", f"sed -i 's/^imageMinimumGCAge: .*/imageMinimumGCAge: 1ms/' {CONFIG}")
    images.write(world.hosts[0].root / "root/unused.tar", "lab.invalid/unused:1", {"/true": Path("/bin/true")}, [])
    world.lab.ssh("node1", "ctr -n k8s.io images import --no-unpack /root/unused.tar")
    pins, yes = listed().count(PIN), world.yes
    child = world.start("recover", *yes, "-o", "json")
    child.wait_for_step("build source")
    suspend(child)
    flags = f"--config={CONFIG} {STANDALONE_FLAGS}"
    world.lab.ssh("node1", f"systemd-run --unit=by-hand kubelet {flags}")
    world.wait(lambda: "unused" not in listed(), "images are deleted")
    world.lab.ssh("node1", "sleep 12; systemctl stop by-hand")
    supports_pins = world.lab.options.containerd_2
    assert (podimages.names(world.lab.options)["etcd"] in listed()) == supports_pins
    world.lab.ssh("node1", f"sed -i 's/^imageMinimumGCAge: .*/imageMinimumGCAge: 0s/' {CONFIG}")
    unsuspend(child)
    report = world.end(child, codes=(WITH_WARNINGS,)).answer
    assert "kubelet deletes unused images and evicts pods when less than 99% is free" in json.dumps(report)
    world.assert_recovered(report)
    world.requorum("cleanup", report["run"], *yes)
    assert "requorum" not in listed() + world.lab.ssh("node1", "ctr namespaces list")
    assert listed().count(PIN) <= pins


def test_cri_only_runtime_needs_etcd_dir(up: Callable[..., World]) -> None:
    """This imitates CRI-O: its socket path, crictl, and no ctr.

    The binaries cannot be extracted from the etcd image, which is reported before anything is stopped.
    """
    world = up(kubeadm=True, hosts=1, crictl=True)
    break_all_members(world, autostart=False)
    world.lab.ssh(
        "node1",
        "rm /usr/bin/ctr; mkdir /run/crio; ln -s /run/containerd/containerd.sock /run/crio/crio.sock; "
        "sed -i s,/run/containerd/containerd.sock,/var/run/crio/crio.sock, /var/lib/kubelet/*.yaml /var/lib/kubelet/*.env; "
        "systemctl start kubelet",
    )
    world.wait(lambda: "kube-scheduler" in world.programs("node1"), "pods are running", seconds=90)
    yes = world.yes
    assert "--etcd-dir DIR" in world.requorum("recover", *yes, codes=(REFUSED,)).err
    assert world.left_over() == []
    child = world.start("recover", *yes, "--etcd-dir", world.lab.options.etcd_dir, "-o", "json")
    child.wait_for_step("look again")
    suspend(child)
    assert world.programs("node1") == set()
    unsuspend(child)
    world.assert_recovered(world.end(child).answer)


def test_printed_stop_waits_for_a_container_that_does_not_handle_sigterm(up: Callable[..., World]) -> None:
    world = up(kubeadm=True, hosts=1)
    stop = ctr.stop_containers("/run/containerd/containerd.sock", 'labels."io.kubernetes.pod.name"==etcd-node1')
    world.lab.ssh("node1", "systemctl stop kubelet; pkill -STOP -x etcd")
    assert world.lab.ssh("node1", f"{stop} && ! pgrep -x etcd && echo stopped", timeout=120) == "stopped\n"
    assert world.lab.ssh("node1", f"{stop} && echo stopped") == "stopped\n"
