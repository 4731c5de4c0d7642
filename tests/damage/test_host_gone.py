"""A host is lost during a run. The run continues without it, and the output explains how to add it back."""

import os
import re
import shutil
import signal
from collections.abc import Iterator
from pathlib import Path
from random import Random

import pytest

from lab.tools import etcds
from requorum.features.rehearsal import audit
from tests.cli import originals
from tests.cli.process import wait_until
from tests.cli.typist import Typist, commands, shell_commands
from tests.damage import cases, faults, scene
from tests.damage.scene import Scene

pytestmark = [pytest.mark.versions, pytest.mark.root, pytest.mark.etcd, pytest.mark.timeout(600), pytest.mark.slow]


@pytest.fixture(scope="module")
def killed(tmp_path_factory: pytest.TempPathFactory) -> cases.Killed:
    """Return a killed three-member cluster. Tests must work on copies of it."""
    return faults.killed_cluster("gone", tmp_path_factory.mktemp("gone") / "killed", (etcds.STABLE,))


@pytest.fixture
def rebuild(killed: cases.Killed, tmp_path: Path) -> Iterator[Scene]:
    """Provide three hosts, each with a damaged WAL."""
    with scene.staged(killed, "rebuild", tmp_path / "hosts", Random(1)) as staged:
        yield staged


def assert_all_writes_served(scene: Scene, *names: str) -> None:
    """Assert that the named members are serving and that each has every acknowledged write."""
    members = [member for member in scene.made.members if member.name in names]
    wait_until(lambda: originals.serving(members) == members, f"{', '.join(names)} serve")
    report = audit.audit(scene.killed.operations, {member.name: member.client_url for member in members})
    assert (list(report.lost), list(report.wrong)) == ([], [])


def test_host_lost_during_locking(rebuild: Scene) -> None:
    """Nothing is changed, and the hint gives the command that recovers without the host."""
    recover = ("recover", "-i", rebuild.made.inventory, *rebuild.made.yes)
    child = rebuild.requorum.stopped_at("begin", "lock", 1, *recover)
    rebuild.hosts.cut("m3")
    child.send_signal(signal.SIGCONT)
    result = rebuild.requorum.end(child, code=5)
    assert "--wait" in result.hint
    assert commands(result.hint) == ["recover --powered-off m3"]
    assert rebuild.before.changed(rebuild.writable_members) == []
    rebuild.requorum(*recover, "--powered-off", "m3", code=3)
    assert_all_writes_served(rebuild, "m1", "m2")


@pytest.mark.parametrize("disk", ["new", "original"])
def test_host_lost_after_data_is_set_aside(rebuild: Scene, disk: str) -> None:
    """Two members serve every write, and the suggested command adds the third back with either disk."""
    cluster, requorum = rebuild.made, rebuild.requorum
    requorum.killed_at("done", "set-aside", 2, "recover", "-i", cluster.inventory, *cluster.yes)
    rebuild.hosts.cut("m3")
    run = requorum.run_name()
    refused = requorum("resume", run, *cluster.yes, code=7)
    resume = f"resume {run} --without m3"
    assert resume in commands(refused.hint)
    result = requorum(*resume.split(), *cluster.yes, code=3)
    assert_all_writes_served(rebuild, "m1", "m2")
    replace = "member replace m3 -i INVENTORY"
    assert replace in commands(result.out)
    member = cluster.members[2]
    if disk == "new":
        for path in member.directory.iterdir():
            shutil.rmtree(path) if path.is_dir() else path.unlink()
        member.config.write_text(rebuild.before.configs["m3"][0])
    rebuild.hosts.boot("m3")
    typist = Typist(requorum, cluster.inventory, cluster.yes, backwards=False)
    typist.follow(replace)
    assert {*typist.typed} == {replace}, "\n".join(typist.said)  # rerun to confirm the new cluster name
    assert_all_writes_served(rebuild, "m1", "m2", "m3")


@pytest.mark.parametrize("lost", ["etcd killed", "etcd hung", "host rebooted", "host lost"])
def test_quorum_is_lost_while_a_new_member_catches_up(lost: str, killed: cases.Killed, tmp_path: Path) -> None:
    """The run fails without waiting, names the member that is down, and suggests commands that work."""
    with scene.staged(killed, "member replace", tmp_path / "hosts", Random(1)) as world:
        new, (survivor, victim) = world.dead[0], [member for member in world.made.members if member not in world.dead]
        replace = ("member", "replace", new.name, "-i", world.made.inventory, *world.made.yes)
        child = world.requorum.stopped_at("begin", "promote", 1, *replace)
        if lost.startswith("etcd"):
            for pid in world.hosts.running(victim.name):
                os.kill(pid, signal.SIGSTOP if lost == "etcd hung" else signal.SIGKILL)
        else:
            world.hosts.cut(victim.name)
        child.send_signal(signal.SIGCONT)
        result = world.requorum.end(child, code=7, seconds=60)
        run = world.requorum.run_name()
        resume, rollback, recover = commands(result.hint)
        assert (resume, rollback, recover) == (
            f"resume {run}",
            f"rollback {run}",
            f"recover --powered-off {victim.name}",
        )
        assert "the cluster has lost quorum" in result.err
        if lost == "host lost":
            typist = Typist(world.requorum, world.made.inventory, world.made.yes, backwards=False)
            typist.follow(rollback)
            typist.follow(recover)
            assert_all_writes_served(world, survivor.name)
            return
        if lost == "etcd hung":
            (line,) = shell_commands(result.hint)
            world.do(line)
        else:
            world.hosts.boot(victim.name)
            world.start_etcd(victim)
        world.requorum(*resume.split(), *world.made.yes, code=0)
        assert_all_writes_served(world, "m1", "m2", "m3")


@pytest.mark.parametrize(
    ("event", "step", "typed", "outcome"),
    [
        ("begin", "promote", ["resume", "resume --without", "rollback"], "needs replacement"),
        ("done", "promote", ["resume", "resume --without"], "rejoins"),
        ("begin", "prove", ["resume", "resume --without"], "rejoins"),
    ],
)
def test_new_member_host_lost_during_replacement(
    event: str, step: str, typed: list[str], outcome: str, killed: cases.Killed, tmp_path: Path
) -> None:
    """Before the promotion, the replacement is rolled back. After it, the run finishes without the host."""
    with scene.staged(killed, "member replace", tmp_path / "hosts", Random(1)) as world:
        (new,), cluster = world.dead, world.made
        replace = f"member replace {new.name} -i INVENTORY"
        world.requorum.killed_at(event, step, 1, "member", "replace", new.name, "-i", cluster.inventory, *cluster.yes)
        world.hosts.cut(new.name)
        typist = Typist(world.requorum, cluster.inventory, cluster.yes, backwards=False)
        result = typist.follow(f"resume {world.requorum.run_name()}")
        assert [re.sub(r" \d{8}-\S+|(?<=without) \S+", "", command) for command in typist.typed] == typed
        assert_all_writes_served(world, *(member.name for member in cluster.members if member is not new))
        world.hosts.boot(new.name)
        if outcome == "rejoins":
            assert f"requorum member replace {new.name} --with HOST" in " ".join(result.out.split())
            world.start_etcd(new)
        else:
            typist.follow(f"rollback {world.requorum.run_name()}")
            typist.follow(replace)
        assert_all_writes_served(world, "m1", "m2", "m3")


def test_new_recovery_excludes_read_only_disk_after_rollback(killed: cases.Killed, tmp_path: Path) -> None:
    """The first run's leftovers on that disk do not block the second run, regardless of host order."""
    with scene.staged(killed, "start as is", tmp_path / "hosts", Random(1)) as world:
        yes = world.made.yes
        world.requorum.killed_at("begin", "preflight", 1, "recover", "-i", world.made.inventory, *yes)
        world.victim = world.made.members[0]
        scene.disk_read_only(world)
        world.requorum("rollback", world.requorum.run_name(), *yes, code=3)
        world.requorum("recover", "-i", world.made.inventory, "--without", "m1", *yes, code=3)
        assert_all_writes_served(world, "m2", "m3")


def test_replacement_killed_during_locking_finishes_from_another_machine(killed: cases.Killed, tmp_path: Path) -> None:
    with scene.staged(killed, "member replace", tmp_path / "hosts", Random(1)) as world:
        replace = f"member replace {world.dead[0].name}"
        world.requorum.killed_at("done", "lock", 1, *replace.split(), "-i", world.made.inventory, *world.made.yes)
        shutil.rmtree(world.requorum.state / "runs")
        typist = Typist(world.requorum, world.made.inventory, world.made.yes, backwards=False)
        typist.follow(f"{replace} -i INVENTORY")
        assert_all_writes_served(world, "m1", "m2", "m3")
