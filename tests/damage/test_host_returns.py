"""A host dies during a run or its rollback, and returns later. It does no harm, and one command brings it back."""

import json
import shlex
from random import Random

import pytest

from requorum.features.rehearsal.gateway import Gateway, b64
from tests.cli import history
from tests.cli.process import warning_codes
from tests.cli.typist import commands
from tests.damage import scene
from tests.damage.test_host_gone import assert_all_writes_served, killed  # noqa: F401

pytestmark = [pytest.mark.versions, pytest.mark.root, pytest.mark.etcd, pytest.mark.timeout(600), pytest.mark.slow]


@pytest.fixture
def world(killed, tmp_path):  # noqa: F811
    with scene.staged(killed, "start as is", tmp_path / "hosts", Random(1)) as staged:
        yield staged


def put(member, key):
    gateway = Gateway(member.client_url)
    try:
        gateway.call("/v3/kv/put", {"key": b64(key), "value": b64(key)})
    finally:
        gateway.close()


def keys(member):
    gateway = Gateway(member.client_url)
    try:
        return {stored.key for stored in gateway.read_all("/timeline/")}
    finally:
        gateway.close()


def cleanup_commands(world):
    """Return the commands that status names for fences, locks and unfinished runs."""
    items = world.requorum.json("status", "-i", world.made.inventory, code=(0, 3))["items"]
    return {item["command"] for item in items if item["kind"] in ("unfinished-run", "fence", "lock")}


def run_as_printed(world, command, code, *yes):
    """Run a suggested command with a confirmation, by default the cluster's original name."""
    words = shlex.split(command)[1:]
    inventory_args = () if "-i" in words else ("-i", world.made.inventory)
    return world.requorum.json(*words, *inventory_args, *(yes or world.made.yes), code=code)


def roll_back_without_m3(world):
    """Start as is, write, and lose m3's host before the rollback has fenced it."""
    cluster, requorum = world.made, world.requorum
    run = requorum.json("recover", "-i", cluster.inventory, *cluster.yes, code=(0, 3))["run"]
    put(cluster.members[2], "/timeline/rolled-back")
    requorum.killed_at("rolling back", "", 1, "rollback", run, *cluster.yes, "--discard-writes", 9)
    world.hosts.cut("m3")
    assert "start" not in {action["action"] for action in requorum.json("rollback", run, "--dry-run")["actions"]}
    report = requorum.json("rollback", run, *cluster.yes, code=3)
    assert (report["held"], report["running"]) == (["m1", "m2"], [])
    assert world.before.changed(cluster.members[:2], held=True) == []
    return run, report


def test_members_stay_fenced_until_rollback_reaches_missing_host(world):
    cluster = world.made
    run, _ = roll_back_without_m3(world)
    world.boot("m3")
    world.start_etcd(cluster.members[2])
    world.requorum("fence", "--lift", "-i", cluster.inventory, code=1)
    assert all("fenced-by-requorum" in member.config.read_text() for member in cluster.members[:2])
    (command,) = cleanup_commands(world)
    assert shlex.split(command)[1:3] == ["rollback", run]

    world.hosts.cut("m1")
    assert [part["host"] for part in run_as_printed(world, command, 3)["left"]] == ["m1"]
    world.boot("m1")
    assert run_as_printed(world, command, 0)["held"] == []
    assert world.before.changed(cluster.members) == []
    assert cleanup_commands(world) == set()


def test_returning_member_cannot_rejoin_and_is_replaced_by_one_command(world):
    cluster, requorum = world.made, world.requorum
    run, report = roll_back_without_m3(world)
    assert commands(report["go_on"]) == ["recover --powered-off m3"]
    recovered = run_as_printed(world, report["go_on"], 3)
    assert (recovered["verdict"], recovered["predicted_lost_max"]) == ("rebuild", 0)
    assert "rebuilt-after-rollback" in warning_codes(recovered)
    put(cluster.members[0], "/timeline/new")

    world.boot("m3")
    world.start_etcd(cluster.members[2])
    (command,) = cleanup_commands(world)
    assert shlex.split(command)[1:4] == ["member", "replace", "m3"]
    run_as_printed(world, command, (0, 3), *history.confirmation(requorum, cluster))
    assert_all_writes_served(world, "m1", "m2", "m3")
    assert [keys(member) for member in cluster.members] == [{"/timeline/new"}] * 3
    assert cleanup_commands(world) == set()
    requorum.fails("newer-data", "cleanup", run, *history.confirmation(requorum, cluster))


def test_start_as_is_resumes_without_one_of_its_first_members(world):
    cluster, requorum = world.made, world.requorum
    requorum.killed_at("done", "configure", 2, "recover", "-i", cluster.inventory, *cluster.yes)
    run = requorum.run_name()
    lost = json.loads((requorum.state / "runs" / run / "plan.json").read_text())["first"][-1]
    world.hosts.cut(lost)
    resume = f"resume {run} --without {lost}"
    assert resume in commands(requorum("resume", run, *cluster.yes, code=7).hint)
    report = requorum.json(*resume.split(), *cluster.yes, code=3)
    assert (report["verdict"], report["predicted_lost_max"]) == ("start as is", 0)
    assert_all_writes_served(world, *({"m1", "m2", "m3"} - {lost}))
    world.boot(lost)
    if not world.hosts.running(lost):
        world.start_etcd(next(member for member in cluster.members if member.name == lost))
    assert_all_writes_served(world, "m1", "m2", "m3")


def test_finishing_replacement_rollback_leaves_new_cluster_intact(killed, tmp_path):  # noqa: F811
    """The rollback had no quorum to remove its learner. After a recovery, a voter has that learner's URL."""
    with scene.staged(killed, "member replace", tmp_path / "hosts", Random(1)) as world:
        cluster, requorum, (new,) = world.made, world.requorum, world.dead
        victim = next(member for member in cluster.members if member is not new)
        requorum.killed_at(
            "done", "add-learner", 1, "member", "replace", new.name, "-i", cluster.inventory, *cluster.yes
        )
        world.hosts.cut(victim.name)
        requorum("rollback", requorum.run_name(), *cluster.yes, code=3)
        requorum("recover", "-i", cluster.inventory, "--powered-off", victim.name, *cluster.yes, code=3)
        world.boot(victim.name)
        (command,) = cleanup_commands(world)
        run_as_printed(world, command, (0, 3), *history.confirmation(requorum, cluster))
        assert_all_writes_served(world, "m1", "m2", "m3")
        assert cleanup_commands(world) == set()
