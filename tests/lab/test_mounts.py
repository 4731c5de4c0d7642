"""A data disk is not mounted at boot, or is mounted late. Only the printed commands repair it."""

import re
import shlex

import pyrage
import pytest

from tests import suggested
from tests.cli.process import finding_codes, warning_codes
from tests.features.backups import stored

from .host_faults import DATA, DECLARE, DISK, UNIT, boot_without_disk, follow_on_call
from .test_backup_schedule import configure
from .test_kubernetes import assert_scales, config_map_revisions, create_config_maps, deploy

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(1200)]


def bootstrap_if_empty(world):
    for host in world.hosts:
        world.lab.ssh(host.name, "sed -i s/STATE=existing/STATE=new/ /etc/etcd.env")


def follow_fix(world, code):
    """Run the commands of the first finding with ``code``, on the hosts that it names."""
    verdict = world.survey()["verdict"]
    assert verdict["kind"] in ("undecided", "replace members")
    finding = next(finding for finding in verdict["findings"] if finding["code"] == code)
    assert finding["level"] == "danger"
    for host, command in re.findall(r"on (\S+), run `([^`]+)`", finding["fix"]):
        world.lab.ssh(host, command, timeout=180)
    for command in suggested.commands(finding["fix"]):
        world.requorum(*shlex.split(command)[1:], *world.yes, codes=(0, 3))
    if "leave etcd stopped" in finding["fix"]:
        code, screen = follow_on_call(world)
        assert code in (0, 3), screen


def assert_healthy(world):
    world.lab.wait_healthy()
    assert world.survey()["verdict"]["kind"] == "healthy"


@pytest.mark.parametrize(
    ("declared", "options"),
    [("fstab", {}), ("unit", {"no_python": ("node1",)})],
    ids=["fstab", "unit-no-python"],
)
def test_empty_cluster_is_not_backed_up_and_the_fix_restores_the_data(up, declared, options):
    world = up(hosts=1, **options)
    store = stored.directory_store(world.folder / "store")
    configure(world, name="demo", stores=[store.url], keep={"last": 1}, every="1h")
    with world.writing(50):
        pass
    world.requorum("backup", "create", "--no-verify", codes=(0, 3))
    bootstrap_if_empty(world)
    boot_without_disk(world, declared, "node1")
    world.lab.wait_healthy()

    assert world.survey()["verdict"]["rule_code"] == "live-at-risk"
    check = world.end(world.start("check", "-o", "json"), codes=(1,), no_error_line=True).answer
    assert check["state"] == "critical"
    assert "volume-not-mounted" in finding_codes(check, "danger")
    world.fails("data-hidden", "backup", "create", "--if-due", "--prune", "--new-cluster")
    world.fails("data-hidden", "backup", "prune")
    world.requorum("backup", "prune", "--ignore-check", "mount", codes=(0, 3))
    assert len(stored.loaded(store)) == 1

    follow_fix(world, "volume-not-mounted")
    assert_healthy(world)
    world.audit_writes()
    world.lab.ssh("node1", f"mount --bind / /mnt && test -s /mnt{DATA}/member/snap/db")


def test_all_members_stop_before_any_gets_its_disk_back(up):
    world = up()
    with world.writing(50):
        pass
    bootstrap_if_empty(world)
    boot_without_disk(world, "fstab", "node1", "node2", "node3")
    world.lab.wait_healthy()
    follow_fix(world, "volume-not-mounted")
    assert_healthy(world)
    world.audit_writes()


@pytest.mark.parametrize("rejoins", [False, True], ids=["waits", "rejoins"])
def test_other_members_are_backed_up_but_nothing_is_pruned(up, rejoins):
    """A member that has caught up on the bare mount point cannot go back to the volume's older WAL."""
    world = up()
    store = stored.directory_store(world.folder / "store")
    configure(world, name="demo", stores=[store.url], keep={"last": 1})
    with world.writing(50):
        pass
    if not rejoins:
        world.lab.ssh("node1", f"sed -i '/^.Unit/a ConditionPathIsMountPoint={DATA}' /etc/systemd/system/etcd.service")
    boot_without_disk(world, "unit", "node1")
    world.wait(lambda: world.lab.healthy()["node1" if rejoins else "node2"], "the cluster serves")

    assert ("member replace" in world.requorum("survey", "-o", "json").out) == rejoins
    report = world.requorum("backup", "create", "--no-verify", "--prune", "-o", "json", codes=(3,)).answer
    assert "backups-not-pruned" in warning_codes(report)
    assert report["manifest"]["source"] != world.member("node1")
    follow_fix(world, "volume-not-mounted")
    assert_healthy(world)
    world.audit_writes()


def test_declarations_are_read_as_systemd_reads_them(up):
    world = up(hosts=1)

    def is_reported(script):
        world.lab.ssh("node1", f"set -e; {script}; systemctl daemon-reload")
        return "volume-not-mounted" in finding_codes(world.survey())

    needs = "/etc/systemd/system/etcd.service.d"
    # In a container, systemd makes no unit for an entry that names a device.
    assert not is_reported(f"echo '/srv/gone {DATA} none bind,noauto 0 0' >/etc/fstab")
    assert is_reported(f"mkdir -p {needs}; printf '[Unit]\\nRequiresMountsFor={DATA}\\n' >{needs}/disk.conf")
    assert not is_reported(f"rm {needs}/disk.conf; sed -i s/noauto/nofail/ /etc/fstab; systemctl mask {UNIT}")
    assert is_reported(f"systemctl unmask {UNIT}; ln -s lib /var/link; sed -i s,/var/lib,/var/link, /etc/fstab")
    assert not is_reported(f": >/etc/fstab; {DECLARE['unit']}; systemctl disable {UNIT}")


def test_bind_mount_of_a_bare_directory_is_made_again(up):
    world = up(hosts=1)
    with world.writing(50):
        pass
    bootstrap_if_empty(world)
    world.lab.ssh(
        "node1",
        f"set -e; systemctl stop etcd; mkdir -p {DISK} '/srv/my data'; mv {DATA} {DISK}/etcd; "
        f"install -d -m 700 -o $(stat -c %u {DISK}/etcd) {DATA} '/srv/my data/etcd'; "
        f"printf '%s\\n' '{DISK} /srv/my\\040data none bind' '/srv/my\\040data/etcd {DATA} none bind' >>/etc/fstab; "
        f"mount {DATA}; systemctl start etcd",
    )
    follow_fix(world, "volume-not-mounted")
    assert_healthy(world)
    world.audit_writes()


def test_empty_volume_is_taken_off_the_real_data(up):
    world = up(hosts=1)
    with world.writing(50):
        pass
    # The volume has etcd's directories, because etcd exits if a purge finds them missing.
    world.lab.ssh("node1", f"mkdir -p {DISK}/member/snap {DISK}/member/wal && mount --bind {DISK} {DATA}")
    world.fails("data-hidden", "backup", "create")
    follow_fix(world, "files-hidden-by-mount")
    assert_healthy(world)
    world.audit_writes()


def test_wrong_disk_is_not_given_to_etcd(up):
    world = up(hosts=1, user="etcd")
    with world.writing(50):
        pass
    bootstrap_if_empty(world)
    world.lab.ssh("node1", f"systemctl stop etcd && mount -t tmpfs -o mode=755 scratch {DATA} && touch {DATA}/README")
    verdict = world.survey()["verdict"]
    assert (verdict["cause"]["code"], "chown" in str(verdict)) == ("unfamiliar-volume", False)
    world.lab.ssh("node1", f"umount {DATA}")
    assert follow_on_call(world)[0] in (0, 3)
    world.audit_writes()


def test_archiver_and_shutdown_store_nothing(up):
    world = up(hosts=1)
    store = stored.directory_store(world.folder / "store")
    configure(world, name="demo", stores=[store.url], recipients=[str(pyrage.x25519.Identity.generate().to_public())])
    bootstrap_if_empty(world)
    boot_without_disk(world, "fstab", "node1")
    world.lab.wait_healthy()
    archive = world.end(world.start("backup", "archive", "-o", "json"), codes=(4,)).answer
    assert archive["stores"][0]["error"]["code"] == "data-hidden"
    world.requorum("shutdown", "--force", *world.yes, codes=(3,))
    assert not stored.loaded(store)


@pytest.mark.kubeadm
@pytest.mark.parametrize("code", ["volume-not-mounted", "files-hidden-by-mount"])
def test_kubernetes_returns_with_every_object(up, code):
    world = up(kubeadm=True, hosts=1)
    deploy(world)
    before = create_config_maps(world, "node1", "before")
    boot_without_disk(world, "fstab", "node1")
    world.lab.wait_healthy()
    world.wait(lambda: "kube-apiserver" in world.programs("node1"), "the API server runs", seconds=90)
    if code == "files-hidden-by-mount":
        world.lab.ssh("node1", f"mount {DATA}")
    world.fails("data-hidden", "backup", "create")

    follow_fix(world, code)
    world.lab.wait_api()
    assert_scales(world, 3)
    assert before.items() <= config_map_revisions(world, "node1").items()
    assert_healthy(world)
