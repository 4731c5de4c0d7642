"""Recovery over ssh when every db is damaged and no WAL has every entry."""

from random import Random

import pytest

from requorum.rehearsal import damage

from . import disk_damage

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(1800), pytest.mark.slow]


def test_salvaged_db_and_wal_lose_no_write(up):
    world = up()
    with world.writing(100):
        pass
    world.write_until_cut(100)
    for host in ("node1", "node2", "node3"):
        disk_damage.corrupt_entry(world.disk(host), 12)
        damage.both_metas_flipped(world.disk(host).data_dir, Random(1))
    world.no_autostart()
    world.lab.boot()
    report = world.recover(codes=(3,))
    assert report["source"].endswith(": salvaged db")
    world.assert_recovered(report)
