"""Cut the power after each step of an in-place upgrade from etcd 3.5 to 3.6."""

import shutil
from collections.abc import Callable

import pytest

from lab.tools import etcds
from requorum.etcd.mvcc import dbfile

from . import disk_damage
from .world import World

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(1200), pytest.mark.slow]

DONE, WITH_WARNINGS, REFUSED = 0, 3, 4
OLD, NEW = "3.5.21", "3.6.16"
STEPS = [(host, action) for host in ("node1", "node2", "node3") for action in ("installed", "restarted")]


def install(world: World, host: str, version: str) -> None:
    """Replace the etcd binaries on a host without restarting etcd."""
    for binary in etcds.directory_for(version).iterdir():
        shutil.copy(binary, world.lab.host(host).root / "root")
        world.lab.ssh(host, f"mv /root/{binary.name} /usr/local/bin/")


def upgrade(world: World, steps: list[tuple[str, str]]) -> None:
    """Perform the upgrade steps. If they include the final one, wait until the dbs have the new cluster version."""
    for host, action in steps:
        if action == "installed":
            install(world, host, NEW)
        else:
            world.lab.ssh(host, "systemctl restart etcd")
            world.lab.wait_healthy()

    def cluster_versions() -> set[str]:
        return {dbfile.read_facts(str(disk.db)).cluster_version for disk in world.disks.values()}

    if STEPS[-1] in steps:
        world.wait(lambda: cluster_versions() == {"3.6.0"}, "the data is upgraded", seconds=60)


@pytest.mark.parametrize("done", range(1, len(STEPS) + 1), ids=[" ".join(step) for step in STEPS])
@pytest.mark.parametrize("verdict", ["start as is", "rebuild"])
def test_power_cut_loses_nothing_and_the_upgrade_can_finish(up: Callable[..., World], done: int, verdict: str) -> None:
    world = up(etcd_dir=str(etcds.directory_for(OLD)))
    upgrade(world, STEPS[:done])
    world.write_until_cut()
    for disk in world.disks.values() if verdict == "rebuild" else ():
        disk_damage.corrupt_applied_entry(disk)
    world.no_autostart()
    world.lab.boot()
    if verdict == "rebuild" and STEPS[done - 1] == ("node3", "installed"):
        refused = world.requorum("recover", *world.yes, codes=(REFUSED,))
        assert "version 3.5 of etcd and etcdctl in /usr/local/bin" in refused.err
        install(world, "node3", OLD)
        done -= 1
    report = world.recover(codes=(DONE, WITH_WARNINGS))
    assert (report["verdict"], report["predicted_lost_max"]) == (verdict, 0)
    world.assert_recovered(report)
    upgrade(world, STEPS[done:])
    world.audit_writes()
