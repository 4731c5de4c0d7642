"""A backup is restored on freshly installed hosts that have other addresses and certificates."""

import itertools

import pytest

from lab.lab import Lab
from lab.options import subnet_prefix
from tests.cli.process import warning_codes

from .test_without_python import ALL
from .world import World

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(1200), pytest.mark.slow]


def test_latest_backup_is_restored_on_new_hosts(up, tmp_path, etcd_dir):
    old, store = up(), ("--store", tmp_path / "store")
    with old.writing(100):
        pass
    manifest = old.requorum("backup", "create", *store, "-o", "json", codes=(0, 3)).answer["manifest"]
    old.lab.cut()

    names = (f"new{number}-{old.lab.name[-5:]}" for number in itertools.count())
    name = next(name for name in names if subnet_prefix(name) != subnet_prefix(old.lab.name))
    (tmp_path / "new").mkdir()
    Lab.remove(name)
    try:
        new = World(lab=Lab.up(name, etcd_dir=str(etcd_dir)), folder=tmp_path / "new", operations=old.operations)
        latest = f"{manifest['cluster']}/latest"
        report = new.requorum("restore", latest, *store, *new.yes, "-o", "json", codes=(3,)).answer
        assert "backup-other-cluster" in warning_codes(report)
        new.assert_recovered(report)
    finally:
        Lab.remove(name)


def test_latest_backup_is_restored_on_wiped_hosts_without_python(up):
    world = up(no_python=ALL)
    with world.writing(100):
        pass
    world.requorum("backup", "create", "--no-verify", codes=(0, 3))
    for host in ALL:
        world.lab.ssh(host, "systemctl stop etcd && rm -r /var/lib/etcd/member")
    name = world.requorum("restore", "latest", "--dry-run", "-o", "json").answer["cluster"]
    ended = world.requorum("restore", "latest", "--yes", "--confirm", name, "-o", "json", codes=(0, 3))
    world.assert_recovered(ended.answer)
