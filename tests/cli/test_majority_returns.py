"""A cluster is rebuilt on one member while the majority is powered off, and then the majority comes back."""

import shlex

import pytest

from requorum.features.rehearsal import cluster
from tests import suggested

from .test_names import UNREACHABLE

OFF = ("--powered-off", "m2", "--powered-off", "m3")


def take_majority_off(three):
    """Make m2 and m3 unreachable, and return the inventory's original text."""
    original = three.inventory.read_text()
    three.inventory.write_text(original.replace("  m3:", f"{UNREACHABLE}  m3:") + UNREACHABLE)
    return original


@pytest.fixture
def rebuilt(requorum, three):
    original = take_majority_off(three)
    report = requorum.json("recover", "-i", three.inventory, *OFF, *three.yes, code=3)
    assert sum("one host at a time" in text for text in report["warnings"]) == 2
    three.inventory.write_text(original)
    return three


@pytest.mark.etcd
@pytest.mark.slow
def test_members_that_return_one_at_a_time_are_replaced(requorum, rebuilt):
    options = ("-i", rebuilt.inventory)
    undecided = []
    for member in rebuilt.members[1:]:
        rebuilt.launch(member)
        plan = requorum("member", "replace", member.name, *options, "--dry-run", code=0).out
        undecided.append("verdict: undecided" in plan)
        assert undecided[-1] == ("This replacement keeps the data that is served by m1" in plan)
        name = requorum.json("survey", *options)["verdict"]["cluster"]
        requorum("member", "replace", member.name, *options, "--yes", "--confirm", name, code=(0, 3))
    assert any(undecided)
    assert requorum.json("survey", *options)["verdict"]["kind"] == "healthy"


@pytest.mark.etcd
@pytest.mark.slow
def test_members_that_return_together_are_reported_as_a_second_cluster(requorum, rebuilt):
    options = ("-i", rebuilt.inventory)
    rebuilt.running += cluster.start(rebuilt.members[1:], rebuilt.etcd_dir)
    ended = requorum.fails("member-healthy", "member", "replace", "m2", *options, *rebuilt.yes, code=4)
    assert "different clusters" in ended.err
    (command,) = suggested.commands(ended.hint)
    assert "do not replace m1" in " ".join(requorum(*shlex.split(command)[1:], code=0).out.split())
    cluster.kill_processes_under(rebuilt.root)
    # The old cluster's writes are in its WAL, but also in the snapshot from which m1 was rebuilt.
    assert requorum.json("plan", *options, "--source", "m1: bare db")["lost_writes"] is None
