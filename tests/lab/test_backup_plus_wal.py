"""Recovery over ssh from a backup on one host and WAL slices on the others."""

import shutil

import pytest

from requorum.etcd.mvcc import dbfile

from . import disk_damage

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(1800), pytest.mark.slow]

ALL = ("node1", "node2", "node3")


@pytest.mark.parametrize("no_python", [(), ALL], ids=["python", "no-python"])
def test_backup_and_slices_on_different_hosts(up, no_python):
    world = up(no_python=no_python)
    with world.writing(100):
        pass
    world.lab.cut()
    backup = shutil.copy(world.disk("node3").db, world.folder / "backup.db")
    shutil.copy(backup, world.lab.host("node3").root / "var/backup.db")
    index = dbfile.read_facts(str(backup)).consistent_index
    world.lab.boot()
    world.lab.wait_healthy()
    world.write_until_cut(100)
    for host, holes in zip(ALL, ((20, 30), (10, 30), (10, 20)), strict=True):
        for entry in (12, *(index + hole for hole in holes)):
            disk_damage.corrupt_entry(world.disk(host), entry)
        world.disk(host).db.unlink()
    world.no_autostart()
    world.lab.boot()
    options = ["--snapshot", "node3:/var/backup.db"]
    if no_python:
        assert world.survey("--snapshot", backup)["verdict"]["sources"][0]["id"] == f"snapshot {backup} + WAL"
        assert world.survey(*options)["verdict"]["kind"] == "undecided"
        options += ["--source", "snapshot node3:/var/backup.db + WAL"]
    report = world.recover(*options, codes=(0, 3))
    assert report["source"].endswith("/var/backup.db + WAL")
    assert report["predicted_lost_max"] == 0
    world.assert_recovered(report)
