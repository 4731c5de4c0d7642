"""Recovery over ssh from a merged WAL, when each member is damaged in a different way."""

from collections.abc import Callable
from random import Random

import pytest

from lab.tools import etcds
from requorum.features.rehearsal import damage

from . import disk_damage
from .world import WRITES, World

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(1200), pytest.mark.slow]

DONE, WITH_WARNINGS = 0, 3


def hosts_by_wal(world: World) -> list[str]:
    """Return the host names, starting with the one that has the most up-to-date WAL."""
    return sorted(world.disks, key=lambda name: world.disks[name].last, reverse=True)


@pytest.mark.parametrize("version", [version for version in etcds.VERSIONS if not version.startswith("3.5.")])
def test_merged_wal_loses_nothing_when_every_member_is_damaged(up: Callable[..., World], version: str) -> None:
    """The most up-to-date member has a torn db, the second a flipped bit in its WAL, and the third a truncated WAL.

    This covers the etcd versions that no other lab test runs.
    """
    world = up(etcd_dir=str(etcds.directory_for(version)))
    world.delay_db_commits()
    world.write_until_cut()
    rng, (first, second, third) = Random(1), hosts_by_wal(world)
    damage.root_zeroed(world.disk(first).data_dir, rng)
    damage.tail_flipped(world.disk(second).data_dir, rng)
    damage.last_wal_cut_in_a_record(world.disk(third).data_dir, rng)
    world.no_autostart()  # etcd would repair the truncated WAL at startup
    world.lab.boot()
    before = world.fingerprints()
    verdict = world.survey("--verify")["verdict"]
    source = verdict["sources"][0]
    assert source["kind"] == "merged log"
    highest = {world.member(name) for name, disk in world.disks.items() if disk.last == world.disks[first].last}
    assert highest & ({piece["member"] for piece in source["pieces"]} | {verdict["basis"]["follows"]})
    report = world.recover()
    assert (report["verdict"], report["predicted_lost_max"]) == ("rebuild", 0)
    assert report["source"].startswith("merged log")
    world.assert_recovered(report)
    assert {name: world.set_aside_data(report["run"], name) for name in before} == before


def test_rebuild_combines_one_hosts_db_with_another_hosts_wal(world: World) -> None:
    world.delay_db_commits()
    world.write_until_cut()
    rng, (first, second, third) = Random(2), hosts_by_wal(world)
    disk_damage.wipe(world.disk(third))
    damage.tail_flipped(world.disk(first).data_dir, rng)
    damage.root_zeroed(world.disk(second).data_dir, rng)
    world.lab.boot()
    report = world.recover(codes=(DONE, WITH_WARNINGS))
    assert report["verdict"] == "rebuild"
    assert report["predicted_lost_max"] is not None
    world.assert_recovered(report, lost_max=report["predicted_lost_max"])


def test_diverged_member_stays_fenced_until_it_is_replaced(world: World) -> None:
    """The member could start, but would serve different data from the others."""
    world.write_until_cut()
    lowest = hosts_by_wal(world)[-1]
    damage.value_flipped(world.disk(lowest).data_dir, Random(3))
    world.no_autostart()
    world.lab.boot()
    verdict = world.survey("--verify")["verdict"]
    assert any(
        finding["subject"] == world.member(lowest) and finding["code"] == "data-diverged"
        for finding in verdict["findings"]
    ), verdict["findings"]
    report = world.recover(codes=(WITH_WARNINGS,))
    assert (report["verdict"], report["predicted_lost_max"]) == ("start as is", 0)
    others = [name for name in world.disks if name != lowest]
    world.assert_recovered(report, *others)
    report = world.requorum("member", "replace", world.member(lowest), *world.yes, "-o", "json").answer
    world.assert_recovered(report)


def test_merged_wal_includes_entries_from_a_host_without_python(up: Callable[..., World]) -> None:
    """The only complete WAL must be fetched with shell commands."""
    world = up(no_python=("node2",))
    world.delay_db_commits()
    world.write_until_cut()
    rng = Random(4)
    damage.root_zeroed(world.disk("node2").data_dir, rng)
    for name in ("node1", "node3"):
        damage.last_wal_halved(world.disk(name).data_dir, rng)
    world.no_autostart()
    world.lab.boot()
    source = world.survey("--verify")["verdict"]["sources"][0]
    assert source["kind"] == "merged log"
    assert world.member("node2") in {piece["member"] for piece in source["pieces"]}
    report = world.recover(codes=(DONE, WITH_WARNINGS))
    assert report["verdict"] == "rebuild"
    world.assert_recovered(report, lost_max=WRITES)
