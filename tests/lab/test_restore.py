"""A serving cluster on real hosts goes back to a snapshot under load, and a rollback returns every write."""

import pytest

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(1200), pytest.mark.slow]


def test_restore_under_load_is_rolled_back_from_another_machine(up):
    world = up(no_python=("node3",))
    world.write_until_cut()
    world.no_autostart()
    world.lab.boot()
    backup = world.recover(codes=(0, 3))["snapshot"]

    yes = world.yes
    with world.writing(count=1, seconds=600, patience=1):
        location = f"{backup['host']}:{backup['path']}"
        report = world.requorum("restore", location, *yes, "-o", "json").answer
    world.wait_running(*world.disks)
    assert world.left_over() == []
    assert report["restore"]["discarded"]["exact"]
    assert {place["host"] for place in report["restore"]["set_aside"]} == set(world.disks)
    assert world.survey()["verdict"]["kind"] == "healthy"

    world.another_machine()
    world.requorum("rollback", report["run"], *world.yes)
    world.lab.wait_healthy()
    world.wait_running(*world.disks)
    world.audit_writes()
