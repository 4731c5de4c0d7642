"""A rollback on real hosts is undone, and everything is cleaned up from another machine."""

import shlex

import pytest

from tests.cli.process import warning_codes

from .world import break_all_members

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(1200), pytest.mark.slow]


def test_writes_up_to_a_power_cut_survive_a_rollback_and_its_undo(up):
    world = up(no_python=("node2",))
    break_all_members(world)
    run = world.recover()["run"]
    world.write_until_cut()
    world.no_autostart()
    world.lab.boot()

    preview = world.requorum("rollback", run, "--dry-run", "-o", "json").answer
    assert {action["host"] for action in preview["actions"] if action["action"] == "move"} == set(world.disks)
    yes = ("--yes", "--confirm", preview["cluster"])
    report = world.requorum("rollback", run, *yes, "--discard-writes", preview["set_aside_writes"], "-o", "json").answer
    assert report["set_aside_writes"] == preview["set_aside_writes"] > 0
    world.fails("newer-data", "cleanup", run, *world.yes)

    undo = world.start(*shlex.split(report["bring_back"])[1:], *world.yes, "-o", "json", inventory=False)
    undone = world.end(undo, codes=(0, 3)).answer
    assert "set-aside-data-incomplete" not in warning_codes(undone)
    world.audit_writes()

    world.another_machine()
    cleaned = world.requorum("cleanup", "--all", "--delete-newer-data", *world.yes, "-o", "json").answer["cleaned"]
    assert [row["run"] for row in cleaned] == [run, undone["run"]]
    assert not any((host.root / "var/lib/etcd.requorum").exists() for host in world.hosts)
