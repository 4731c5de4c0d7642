"""A member on whose disk nothing can be written: it is said before anything is stopped, and what it holds counts all the same."""

import json
import shutil
import subprocess
from pathlib import Path

import pytest

from requorum.rehearsal import cluster, wreck
from requorum.rehearsal.cluster import Member
from requorum.rehearsal.gateway import Gateway

from . import clusters
from .clusters import Cluster
from .process import Requorum
from .wording import lacks

pytestmark = [pytest.mark.root, pytest.mark.etcd]


def _read_only(folder: Path) -> None:
    """Let a folder be read-only, as a file system is that the kernel does not trust any more."""
    subprocess.run(["mount", "--bind", folder, folder], check=True, timeout=10)
    subprocess.run(["mount", "-o", "remount,bind,ro", folder], check=True, timeout=10)


def _serve(members: list[Member]) -> list[int]:
    revisions = []
    for member in members:
        gateway = Gateway(member.client_url)
        revisions.append(gateway.revision())
        gateway.close()
    return revisions


@pytest.mark.parametrize("kind", ["rebuild", "start as is"])
@pytest.mark.slow
def test_it_testifies(requorum: Requorum, three: Cluster, kind: str) -> None:
    """Refused with what to do; typed so, the others are recovered, with what its disk alone holds where theirs are lost."""
    sick = clusters.lowest(three)  # else the others could not start as they are
    others = [member for member in three.members if member is not sick]
    if kind == "rebuild":
        for member in others:
            shutil.rmtree(member.data_dir)
            member.data_dir.mkdir(mode=0o700)
    _read_only(sick.directory)
    before = wreck.fingerprint(three.root / sick.name)
    held = json.loads(requorum("survey", "-i", three.inventory, "--verify", "-o", "json", code=0).out)
    (seen,) = [member for member in held["survey"]["members"] if member["name"] == sick.name]
    assert seen["log"]["last_index"] > 100
    ended = requorum("recover", "-i", three.inventory, *three.yes, code=4)
    assert "read-only file system" in ended.err
    assert f"--without {sick.name}" in ended.hint
    assert not list(three.root.glob("*/*.requorum"))
    told = requorum("recover", "-i", three.inventory, "--without", sick.name, *three.yes, "-o", "json", code=3).out
    report = json.loads(told)
    assert report["verdict"] == kind
    assert report["predicted_lost_max"] == 0
    assert any(f"member replace {sick.name}" in warning for warning in report["warnings"])
    first, second = _serve(others)
    assert first == second >= seen["tail"]["revision"]
    assert wreck.fingerprint(three.root / sick.name) == before
    if kind == "rebuild":
        requorum("rollback", report["run"], *three.yes, code=0)
        assert [list(member.data_dir.iterdir()) for member in others] == [[], []], "they were empty before"


def test_too_few_are_left(requorum: Requorum, three: Cluster) -> None:
    """Two of three that nobody fences could go on by themselves."""
    clusters.spoil_log(three.first)
    out = [word for member in three.members[1:] for word in ("--without", member.name)]
    requorum.fails("too-few-members", "plan", "-i", three.inventory, *out)
    requorum.fails("not-a-member", "plan", "-i", three.inventory, "--without", "m9", code=2)


def test_it_is_replaced(requorum: Requorum, three: Cluster) -> None:
    """A replacement needs the very disk that cannot be written to: nothing is said of going on without it."""
    sick = three.first
    clusters.spoil_log(sick)
    three.running = cluster.start(three.members[1:], three.etcd_dir)
    kept = sick.directory / "data.requorum"
    kept.mkdir()
    _read_only(kept)  # the survey looks where etcd writes: it is found when the run tries what it will do
    ended = requorum("member", "replace", sick.name, "-i", three.inventory, *three.yes, code=1)
    assert "Read-only file system" in ended.err
    assert "repair the disk" in ended.hint
    assert lacks(ended.err, "--without")
