"""``backup create`` over ssh, with TLS."""

import pytest

from tests.features.backups.creating import warning_codes

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(1800)]

CREATE = ("backup", "create", "-o", "json")


def leftovers(world):
    return [path for host in world.hosts for path in host.root.glob("var/*/.requorum-*")]


@pytest.mark.parametrize("lack", [(), ("node1", "node2", "node3")], ids=["python", "no-python"])
def test_backup_under_load_after_a_kill_and_with_hosts_missing(up, lack):
    world = up(no_python=lack)
    child = world.start(*CREATE)
    world.wait(lambda: leftovers(world), "the snapshot is being saved", 120)
    child.kill()
    with world.writing(100):
        report = world.requorum(*CREATE).answer
    assert (len(report["agreeing"]), len(report["verification"]["compared"])) == (3, 3)
    assert [note["code"] for note in report["notes"]] == ["backup-unencrypted"]
    world.wait(lambda: not leftovers(world), "the hosts are clean")

    report = world.requorum(*CREATE, "--no-verify", "--hosts=node1", "--store=node1:/var/backups/etcd").answer
    assert len(report["agreeing"]) == 3

    world.lab.ssh("node1", "sudo mount -t tmpfs -o size=4k none /var/tmp")
    world.requorum(*CREATE, "--no-verify", "--member=node1")

    report = world.requorum(*CREATE, "--store=node2:/etc/passwd/store", codes=(1,)).answer
    assert report["error"]["code"] == "store-failed"

    world.lab.cut("node3")
    report = world.requorum(*CREATE, codes=(3,)).answer
    assert warning_codes(report) == {"member-not-serving", "host-files-missing"}
    assert report["verification"]["passed"]


@pytest.mark.parametrize(
    "options", [{"engine": "docker"}, pytest.param({"kubeadm": True}, marks=pytest.mark.kubeadm)], ids=["docker", "pod"]
)
def test_backup_of_etcd_in_a_container(up, options):
    report = up(hosts=1, **options).requorum(*CREATE).answer
    assert report["verification"]["passed"]
    assert bool(report["manifest"]["kubernetes_uid"]) == ("kubeadm" in options)
