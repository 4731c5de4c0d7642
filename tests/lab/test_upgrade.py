"""The power fails in the middle of an upgrade from 3.5 to 3.6 in place, after each of its steps."""

import shutil
from collections.abc import Callable

import pytest

from lab import etcds
from requorum.etcdfiles.mvcc import dbfile

from . import wrecks
from .world import World

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(1200), pytest.mark.slow]

DONE, WITH_WARNINGS, REFUSED = 0, 3, 4
OLD, NEW = "3.5.21", "3.6.16"
STEPS = [(host, what) for host in ("node1", "node2", "node3") for what in ("installed", "restarted")]


def install(world: World, host: str, version: str) -> None:
    """Replace etcd's programs on a host; what runs, runs on."""
    for program in etcds.directory_for(version).iterdir():
        shutil.copy(program, world.lab.host(host).root / "root")
        world.lab.ssh(host, f"mv /root/{program.name} /usr/local/bin/")


def upgrade(world: World, steps: list[tuple[str, str]]) -> None:
    """Go some steps of the upgrade; after the last of all, wait until the data is of the new version."""
    for host, what in steps:
        if what == "installed":
            install(world, host, NEW)
        else:
            world.lab.ssh(host, "systemctl restart etcd")
            world.lab.wait_healthy()

    def stored() -> set[str]:
        return {dbfile.read_facts(str(disk.db)).cluster_version for disk in world.disks.values()}

    if STEPS[-1] in steps:
        world.wait(lambda: stored() == {"3.6.0"}, "the data is upgraded", seconds=60)


@pytest.mark.parametrize("done", range(1, len(STEPS) + 1), ids=[" ".join(step) for step in STEPS])
@pytest.mark.parametrize("verdict", ["start as is", "rebuild"])
def test_cut_off(up: Callable[..., World], done: int, verdict: str) -> None:
    """Nothing is lost, and the upgrade can be carried through afterwards."""
    world = up(etcd_dir=str(etcds.directory_for(OLD)))
    upgrade(world, STEPS[:done])
    world.write_until_cut()
    for disk in world.disks.values() if verdict == "rebuild" else ():
        wrecks.flip_below(disk)
    world.no_autostart()
    world.lab.boot()
    if verdict == "rebuild" and STEPS[done - 1] == ("node3", "installed"):
        refused = world.requorum("recover", *world.yes, codes=(REFUSED,))
        assert "version 3.5 of etcd, etcdctl and etcdutl in /usr/local/bin" in refused.err
        install(world, "node3", OLD)
        done -= 1
    report = world.recover(codes=(DONE, WITH_WARNINGS))
    assert (report["verdict"], report["predicted_lost_max"]) == (verdict, 0)
    world.whole(report)
    upgrade(world, STEPS[done:])
    world.audited()
