"""etcd runs as an ordinary user, and root has touched its files."""

import re

import pytest

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(1200), pytest.mark.slow]


def test_files_of_root_refuse_a_start_and_a_restore_gives_them_to_etcd(up):
    world = up(user="etcd", no_python=("node3",))
    world.write_until_cut()
    world.no_autostart()
    world.lab.boot()
    world.lab.ssh("node2", "chown root /var/lib/etcd/member/snap/db")
    yes = world.yes
    world.lab.ssh("node2", world.fails("files-denied", "recover", *yes).err.split("`")[1])
    backup = world.recover(codes=(0, 3))["snapshot"]

    world.requorum("fence", *yes)
    for name in world.disks:
        world.lab.ssh(name, "rm -rf /var/lib/etcd && mkdir -m 700 /var/lib/etcd")
    world.requorum("restore", f"{backup['host']}:{backup['path']}", *world.yes, codes=(0, 3))
    world.lab.wait_healthy()
    world.audit_writes()


def test_replacement_gives_a_data_dir_that_it_creates_to_etcd(up):
    world = up(user="etcd")
    world.write_until_cut()
    world.lab.boot()
    world.lab.wait_healthy()
    world.lab.ssh("node3", "systemctl stop etcd && rm -rf /var/lib/etcd")
    world.requorum("member", "replace", "node3", *world.yes, codes=(0, 3))
    world.lab.wait_healthy()
    world.audit_writes()


def test_replacement_says_how_to_create_a_deleted_parent_of_the_data_dir(up):
    world = up(user="etcd")
    world.write_until_cut()
    world.lab.boot()
    world.lab.wait_healthy()
    nested = "sed -i 's|^ETCD_DATA_DIR=.*|&/default.etcd|' /etc/etcd.env"
    world.lab.ssh("node3", f"systemctl stop etcd && {nested} && rm -rf /var/lib/etcd")
    refused = world.requorum("member", "replace", "node3", *world.yes, codes=(1,))
    world.lab.ssh("node3", re.search(r"on node3, run `(.+)`", refused.err)[1])
    world.requorum("member", "replace", "node3", *world.yes, codes=(0, 3))
    world.lab.wait_healthy()
    world.audit_writes()
