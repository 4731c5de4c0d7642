"""Recovery when hosts are lost, powered off or merely unreachable."""

import pytest

from . import disk_damage
from .world import World

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(1200), pytest.mark.slow]

WITH_WARNINGS, REFUSED, UNREACHABLE = 3, 4, 5


def test_lost_host_needs_powered_off_and_is_replaced_when_it_returns(world: World) -> None:
    """The host returns with its old data, and can neither join nor disturb the rebuilt cluster until it is replaced."""
    world.write_until_cut()
    for name in ("node1", "node2"):
        disk_damage.corrupt_applied_entry(world.disk(name))
    world.lab.boot("node1", "node2")
    before = world.fingerprints()
    yes = world.yes
    ended = world.requorum("recover", *yes, codes=(REFUSED,))
    assert "node3" in ended.err
    assert "--powered-off node3" in ended.err
    assert world.left_over() == []
    assert world.fingerprints() == before
    report = world.requorum("recover", "--powered-off", "node3", *yes, "-o", "json", codes=(WITH_WARNINGS,)).answer
    assert any("node3" in warning or "etcd3" in warning for warning in report["warnings"])
    world.assert_recovered(report, "node1", "node2", lost_max=report["predicted_lost_max"])

    with world.writing(200, patience=1, count=2):
        world.lab.boot("node3")
        world.wait(lambda: "cluster ID mismatch" in _server_log(world, "node3"), "the old member is rejected")
    names = ("node1", "node2")
    members = world.lab.etcdctl("member", "list", hosts=names)["members"]
    assert sorted(member["name"] for member in members) == ["etcd1", "etcd2"]
    assert world.lab.healthy() == {"node1": True, "node2": True, "node3": False}
    old = world.fingerprints()["node3"]
    with world.writing(100, patience=1, count=2):
        report = world.requorum("member", "replace", "etcd3", *world.yes, "-o", "json").answer
    world.assert_recovered(report)
    kept = world.set_aside_data(report["run"], "node3")
    assert kept["member/snap/db"] == old["member/snap/db"]


def test_recover_refuses_when_hosts_without_ssh_are_still_serving(world: World) -> None:
    """Even ``--powered-off`` is refused, because the etcd ports of those hosts respond."""
    world.write_until_cut()
    disk_damage.corrupt_applied_entry(world.disk("node1"))
    world.lab.boot()
    world.wait(lambda: world.lab.healthy() == {"node1": False, "node2": True, "node3": True}, "two members are serving")
    yes = world.yes
    before = world.host_states()
    for name in ("node2", "node3"):
        world.lab.block(name)
    try:
        ended = world.requorum("recover", *yes, codes=(REFUSED,))
        assert "node2" in ended.err or "node3" in ended.err
        off = ["--powered-off", "node2", "--powered-off", "etcd3"]
        ended = world.requorum("recover", *off, *yes, codes=(REFUSED,))
        assert "is reachable from" in ended.err
    finally:
        for name in ("node2", "node3"):
            world.lab.unblock(name)
    assert world.host_states()["node1"] == before["node1"]
    assert world.left_over() == []
    assert world.lab.healthy() == {"node1": False, "node2": True, "node3": True}
    world.audit_writes("node2", "node3")


def test_nothing_is_changed_when_no_host_is_reachable(world: World) -> None:
    world.write_until_cut()
    before = world.fingerprints()
    for args in (["survey"], ["recover", "--yes", "--confirm", "inventory-00000000"]):
        ended = world.requorum(*args, codes=(UNREACHABLE,))
        assert "node1" in ended.err
    assert world.fingerprints() == before
    assert world.left_over() == []
    assert not (world.state / "runs").exists()


def _server_log(world: World, name: str) -> str:
    return world.lab.ssh(name, "journalctl -u etcd -n 200 -o cat --no-pager", check=False)
