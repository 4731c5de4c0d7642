"""A read-only disk is reported before anything is stopped, and its data is still used for the recovery."""

import json
import shutil
import subprocess
from pathlib import Path

import pytest

from requorum.features.rehearsal import cluster, wreck
from requorum.features.rehearsal.cluster import Member
from requorum.features.rehearsal.gateway import Gateway

from . import clusters
from .clusters import Cluster
from .process import Requorum
from .wording import lacks

pytestmark = [pytest.mark.root, pytest.mark.etcd]


def _read_only(directory: Path) -> None:
    """Remount a directory read-only, as the kernel does after file system errors."""
    subprocess.run(["mount", "--bind", directory, directory], check=True, timeout=10)
    subprocess.run(["mount", "-o", "remount,bind,ro", directory], check=True, timeout=10)


def _revisions(members: list[Member]) -> list[int]:
    revisions = []
    for member in members:
        gateway = Gateway(member.client_url)
        revisions.append(gateway.revision())
        gateway.close()
    return revisions


@pytest.mark.parametrize("kind", ["rebuild", "start as is"])
@pytest.mark.slow
def test_excluded_read_only_member_still_provides_its_data(requorum: Requorum, three: Cluster, kind: str) -> None:
    faulty = clusters.most_lagging(three)  # so that the other members can start as is
    others = [member for member in three.members if member is not faulty]
    if kind == "rebuild":
        for member in others:
            shutil.rmtree(member.data_dir)
            member.data_dir.mkdir(mode=0o700)
    _read_only(faulty.directory)
    before = wreck.fingerprint(three.root / faulty.name)
    surveyed = json.loads(requorum("survey", "-i", three.inventory, "--verify", "-o", "json", code=0).out)
    (evidence,) = [member for member in surveyed["survey"]["members"] if member["name"] == faulty.name]
    assert evidence["log"]["last_index"] > 100
    ended = requorum("recover", "-i", three.inventory, *three.yes, code=4)
    assert "read-only file system" in ended.err
    assert f"--without {faulty.name}" in ended.hint
    assert not list(three.root.glob("*/*.requorum"))
    output = requorum("recover", "-i", three.inventory, "--without", faulty.name, *three.yes, "-o", "json", code=3).out
    report = json.loads(output)
    assert report["verdict"] == kind
    assert report["predicted_lost_max"] == 0
    assert any(f"member replace {faulty.name}" in warning for warning in report["warnings"])
    first, second = _revisions(others)
    assert first == second >= evidence["tail"]["revision"]
    assert wreck.fingerprint(three.root / faulty.name) == before
    if kind == "rebuild":
        requorum("rollback", report["run"], *three.yes, code=0)
        assert [list(member.data_dir.iterdir()) for member in others] == [[], []], "they were empty before"


def test_majority_cannot_be_excluded(requorum: Requorum, three: Cluster) -> None:
    """Two unfenced members of three could form their own quorum."""
    clusters.corrupt_wal(three.first)
    exclusions = [word for member in three.members[1:] for word in ("--without", member.name)]
    requorum.fails("too-few-members", "plan", "-i", three.inventory, *exclusions)
    requorum.fails("not-a-member", "plan", "-i", three.inventory, "--without", "m9", code=2)


def test_replacement_on_a_read_only_disk_does_not_suggest_without(requorum: Requorum, three: Cluster) -> None:
    faulty = three.first
    clusters.corrupt_wal(faulty)
    three.running = cluster.start(three.members[1:], three.etcd_dir)
    work_dir = faulty.directory / "data.requorum"
    work_dir.mkdir()
    _read_only(work_dir)  # the survey checks only etcd's directories, so the run's disk probe finds this
    ended = requorum("member", "replace", faulty.name, "-i", three.inventory, *three.yes, code=1)
    assert "Read-only file system" in ended.err
    assert "repair the disk" in ended.hint
    assert lacks(ended.err, "--without")
