"""Hosts that Kubespray's own roles have laid out: what requorum leaves, the roles accept, and the other way round."""

from collections.abc import Callable

import pytest

from lab import etcds, roles
from lab.kubespray import EVENTS
from lab.programs import LabError

from . import wrecks
from .test_kubernetes import deploy, listed, works, written
from .world import World, fails_to_start

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(3600), pytest.mark.slow]

DISCARD = ("--discard-writes", 1_000_000)


def members(world: World) -> set[int]:
    """The ids of the members of both clusters."""
    lists = world.lab.etcdctl("member", "list"), world.lab.etcdctl("member", "list", cluster=EVENTS)
    return {member["ID"] for answer in lists for member in answer["members"]}


def recovered_and_replaced(world: World) -> None:
    """A rebuild, its rollback, another, and a member that is replaced."""
    fails_to_start(world)
    before, yes = world.picture(), world.yes
    report = world.recover()
    assert (report["verdict"], report["predicted_lost_max"]) == ("rebuild", 0)
    world.requorum("rollback", report["run"], *DISCARD, *yes)
    assert world.picture() == before
    world.whole(world.recover())
    world.lab.ssh("node3", "systemctl stop etcd")
    wrecks.lose_log(world.disk("node3"))
    world.whole(world.requorum("member", "replace", "etcd3", *world.yes, "-o", "json").answer)


def the_role_again(world: World) -> None:
    """Fenced it fails and starts nothing; afterwards it keeps every member, and says again that the cluster exists."""
    ids = members(world)
    world.requorum("fence", *world.yes)
    before = world.fingerprints()
    with pytest.raises(LabError, match="Kubespray failed"):
        world.lab.play(*roles.ETCD_ROLE_ARGS)
    assert not any(world.lab.healthy().values())
    assert world.fingerprints() == before
    world.requorum("fence", "--lift")
    world.lab.wait_healthy()
    world.lab.play(*roles.ETCD_ROLE_ARGS)
    world.tokens.clear()  # it writes its own back, which counts for nothing once a cluster exists
    world.whole({"verdict": "healthy"})
    assert members(world) == ids


def its_own_recovery(world: World) -> None:
    """With every member down, Kubespray's playbook fails at its snapshot, and leaves the disks to requorum."""
    fails_to_start(world)
    before, broken = world.fingerprints(), world.folder / "broken.yaml"
    broken.write_text("broken_etcd: {hosts: {node2: {}, node3: {}}}\n")
    with pytest.raises(LabError, match="Save etcd snapshot"):  # etcdctl waits for ever
        world.lab.play("recover-control-plane.yml", "-i", broken, "--limit", "etcd", task_seconds=30)
    world.lab.ssh("node1", "pkill -x etcdctl", check=False)
    assert world.fingerprints() == before
    world.whole(world.recover())


@pytest.mark.parametrize("tag", roles.TAGS)
def test_side_by_side(up: Callable[..., World], tag: str) -> None:
    """One lab for all of it: the roles take minutes to make one."""
    world = up(kubespray=tag, etcd_dir=str(etcds.directory_for(roles.TAGS[tag])))
    deploy(world)
    first = written(world, "node1", "first")
    assert world.lab.etcdctl("get", "--prefix", "--limit=1", "/registry/events", cluster=EVENTS)["count"]
    recovered_and_replaced(world)
    the_role_again(world)
    its_own_recovery(world)
    assert listed(world, "node3").items() >= first.items()
    works(world, 3)
