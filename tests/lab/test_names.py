"""A previously replaced member can be specified by its host name."""

import re
import shlex

import pytest

from . import disk_damage
from .world import World

pytestmark = [pytest.mark.etcd, pytest.mark.timeout(1200), pytest.mark.slow]


def test_a_replaced_member_is_off_during_a_rebuild(world: World) -> None:
    """``--powered-off HOST`` is enough, and the replacement that the rebuild suggests works as printed."""
    world.write_until_cut()
    disk_damage.corrupt_applied_entry(world.disk("node3"))
    world.lab.boot()
    world.wait(lambda: world.lab.healthy() == {"node1": True, "node2": True, "node3": False}, "two members are serving")
    world.requorum("member", "replace", "node3", *world.yes, codes=(0, 3))
    world.write_until_cut()
    for name in ("node1", "node2"):
        disk_damage.corrupt_applied_entry(world.disk(name))
    world.lab.boot("node1", "node2")
    report = world.requorum("recover", "--powered-off", "node3", *world.yes, "-o", "json", codes=(3,)).answer
    (dropped,) = [reason for reason in report["warning_reasons"] if reason["code"] == "member-dropped"]
    (command,) = re.findall(r"`requorum (member replace [^`]+)`", dropped["text"])
    world.lab.boot("node3")
    world.requorum(*shlex.split(command), *world.yes, codes=(0, 3))
    assert all(world.lab.healthy().values())
