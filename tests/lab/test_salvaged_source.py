"""Recovery over ssh when every db is damaged and no WAL has every entry."""

from random import Random

import pytest

from requorum.features.rehearsal import damage

from . import disk_damage

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(1800), pytest.mark.slow]
HOSTS = ("node1", "node2", "node3")


@pytest.mark.parametrize("python", [True, False])
def test_salvaged_db_and_wal_lose_no_write(up, python):
    """Without Python, a plan does not see the damage, so the operator names the source as the first run advises."""
    world = up(no_python=() if python else HOSTS)
    with world.writing(100):
        pass
    world.write_until_cut(100)
    for host in HOSTS:
        disk_damage.corrupt_entry(world.disk(host), 12)
        (damage.both_metas_flipped if python else damage.leaf_flags_wrong)(world.disk(host).data_dir, Random(1))
    world.no_autostart()
    world.lab.boot()
    source = () if python else ("--source", "etcd1: salvaged db")
    report = world.recover(*source, codes=(3,))
    assert not [*world.state.glob("unpacked/backup-*")]
    assert report["source"].endswith(": salvaged db")
    world.assert_recovered(report)
