"""A host goes for good in the middle of a run: the others go on without it, and the message says how it gets back."""

import os
import re
import shutil
import signal
from collections.abc import Iterator
from pathlib import Path
from random import Random

import pytest

from lab import etcds
from requorum.rehearsal import audit
from tests.cli import originals
from tests.cli.process import wait_until
from tests.cli.typist import Typist, by_hand, commands
from tests.damage import cases, faults, scene
from tests.damage.scene import Scene

pytestmark = [pytest.mark.versions, pytest.mark.root, pytest.mark.etcd, pytest.mark.timeout(600), pytest.mark.slow]


@pytest.fixture(scope="module")
def killed(tmp_path_factory: pytest.TempPathFactory) -> cases.Killed:
    """A cluster of three, to be copied only."""
    return faults.cluster_of("gone", tmp_path_factory.mktemp("gone") / "killed", (etcds.STABLE,))


@pytest.fixture
def rebuild(killed: cases.Killed, tmp_path: Path) -> Iterator[Scene]:
    """Three hosts, each with a damaged log."""
    with scene.staged(killed, "rebuild", tmp_path / "hosts", Random(1)) as made:
        yield made


def audited(scene: Scene, *names: str) -> None:
    """These members serve, and every acknowledged write is on each of them."""
    members = [member for member in scene.made.members if member.name in names]
    wait_until(lambda: originals.serving(members) == members, f"{', '.join(names)} serve")
    found = audit.audit(scene.killed.operations, {member.name: member.client_url for member in members})
    assert (list(found.lost), list(found.wrong)) == ([], [])


def test_while_members_are_locked(rebuild: Scene) -> None:
    """Nothing has begun, and the command that goes on without it is in the message."""
    recover = ("recover", "-i", rebuild.made.inventory, *rebuild.made.yes)
    child = rebuild.requorum.stopped_at("begin", "lock", 1, *recover)
    rebuild.hosts.cut("m3")
    child.send_signal(signal.SIGCONT)
    ended = rebuild.requorum.end(child, code=5)
    assert "--wait" in ended.hint
    assert commands(ended.hint) == ["recover --powered-off m3"]
    assert rebuild.before.changed(rebuild.well) == []
    rebuild.requorum(*recover, "--powered-off", "m3", code=3)
    audited(rebuild, "m1", "m2")


@pytest.mark.parametrize("back", ["with a new disk", "as it was"])
def test_once_data_is_moved(rebuild: Scene, back: str) -> None:
    """Two members serve every write; the third gets its place back by the command that the message names, with a new disk or with
    the one that it had."""
    made, requorum = rebuild.made, rebuild.requorum
    requorum.killed_at("done", "set-aside", 2, "recover", "-i", made.inventory, *made.yes)
    rebuild.hosts.cut("m3")
    run = requorum.run_name()
    refused = requorum("resume", run, *made.yes, code=7)
    way = f"resume {run} --without m3"
    assert way in commands(refused.hint)
    ended = requorum(*way.split(), *made.yes, code=3)
    audited(rebuild, "m1", "m2")
    replace = "member replace m3 -i INVENTORY"
    assert replace in commands(ended.out)
    member = made.members[2]
    if back == "with a new disk":
        for path in member.directory.iterdir():
            shutil.rmtree(path) if path.is_dir() else path.unlink()
        member.config.write_text(rebuild.before.configs["m3"][0])
    rebuild.hosts.boot("m3")
    typist = Typist(requorum, made.inventory, made.yes, backwards=False)
    typist.follow(replace)
    assert {*typist.typed} == {replace}, "\n".join(typist.said)  # once more for the new cluster's name
    audited(rebuild, "m1", "m2", "m3")


@pytest.mark.parametrize("lost", ["its etcd", "its etcd hangs", "the host", "the host for good"])
def test_quorum_is_lost_while_a_new_member_catches_up(lost: str, killed: cases.Killed, tmp_path: Path) -> None:
    """It is not waited for: the message says who is down, and what it wants to be typed leads out."""
    with scene.staged(killed, "member replace", tmp_path / "hosts", Random(1)) as world:
        new, (stays, goes) = world.dead[0], [member for member in world.made.members if member not in world.dead]
        replace = ("member", "replace", new.name, "-i", world.made.inventory, *world.made.yes)
        child = world.requorum.stopped_at("begin", "promote", 1, *replace)
        if lost.startswith("its etcd"):
            for pid in world.hosts.running(goes.name):
                os.kill(pid, signal.SIGSTOP if lost == "its etcd hangs" else signal.SIGKILL)
        else:
            world.hosts.cut(goes.name)
        child.send_signal(signal.SIGCONT)
        ended = world.requorum.end(child, code=7, seconds=60)
        run = world.requorum.run_name()
        resume, rollback, recover = commands(ended.hint)
        assert (resume, rollback, recover) == (f"resume {run}", f"rollback {run}", f"recover --powered-off {goes.name}")
        assert "the cluster has lost quorum" in ended.err
        if lost == "the host for good":
            typist = Typist(world.requorum, world.made.inventory, world.made.yes, backwards=False)
            typist.follow(rollback)
            typist.follow(recover)
            audited(world, stays.name)
            return
        if lost == "its etcd hangs":
            (line,) = by_hand(ended.hint)
            world.do(line)
        else:
            world.hosts.boot(goes.name)
            world.start_etcd(goes)
        world.requorum(*resume.split(), *world.made.yes, code=0)
        audited(world, "m1", "m2", "m3")


@pytest.mark.parametrize(
    ("event", "step", "typed", "ends"),
    [
        ("begin", "promote", ["resume", "resume --without", "rollback"], "it has to be replaced again"),
        ("done", "promote", ["resume", "resume --without"], "it serves once it is back"),
        ("begin", "prove", ["resume", "resume --without"], "it serves once it is back"),
    ],
)
def test_the_new_member_goes_for_good(
    event: str, step: str, typed: list[str], ends: str, killed: cases.Killed, tmp_path: Path
) -> None:
    """Before it votes it is taken out again; from then on the run ends without it."""
    with scene.staged(killed, "member replace", tmp_path / "hosts", Random(1)) as world:
        (new,), made = world.dead, world.made
        replace = f"member replace {new.name} -i INVENTORY"
        world.requorum.killed_at(event, step, 1, "member", "replace", new.name, "-i", made.inventory, *made.yes)
        world.hosts.cut(new.name)
        typist = Typist(world.requorum, made.inventory, made.yes, backwards=False)
        ended = typist.follow(f"resume {world.requorum.run_name()}")
        assert [re.sub(r" \d{8}-\S+|(?<=without) \S+", "", command) for command in typist.typed] == typed
        audited(world, *(member.name for member in made.members if member is not new))
        world.hosts.boot(new.name)
        if ends == "it serves once it is back":
            assert f"requorum member replace {new.name} --with HOST" in " ".join(ended.out.split())
            world.start_etcd(new)
        else:
            typist.follow(f"rollback {world.requorum.run_name()}")
            typist.follow(replace)
        audited(world, "m1", "m2", "m3")


def test_the_others_begin_anew_beside_a_disk_that_cannot_be_written_to(killed: cases.Killed, tmp_path: Path) -> None:
    """What a run has left there is no news to the next one, in whatever order the hosts are looked at."""
    with scene.staged(killed, "start as is", tmp_path / "hosts", Random(1)) as world:
        yes = world.made.yes
        world.requorum.killed_at("begin", "preflight", 1, "recover", "-i", world.made.inventory, *yes)
        world.sick = world.made.members[0]
        scene.disk_read_only(world)
        world.requorum("rollback", world.requorum.run_name(), *yes, code=3)
        world.requorum("recover", "-i", world.made.inventory, "--without", "m1", *yes, code=3)
        audited(world, "m2", "m3")


def test_a_replacement_dies_while_it_locks(killed: cases.Killed, tmp_path: Path) -> None:
    """And the operator's machine with it: from another one the messages lead to the replacement."""
    with scene.staged(killed, "member replace", tmp_path / "hosts", Random(1)) as world:
        replace = f"member replace {world.dead[0].name}"
        world.requorum.killed_at("done", "lock", 1, *replace.split(), "-i", world.made.inventory, *world.made.yes)
        shutil.rmtree(world.requorum.state / "runs")
        typist = Typist(world.requorum, world.made.inventory, world.made.yes, backwards=False)
        typist.follow(f"{replace} -i INVENTORY")
        audited(world, "m1", "m2", "m3")
