"""Once the new member is a voter, a replacement cannot be rolled back and must finish."""

import json
from pathlib import Path
from random import Random

import pytest

from requorum.features.rehearsal import cluster, damage, wreck

from . import clusters
from .clusters import Cluster
from .process import Requorum
from .wording import lacks

pytestmark = pytest.mark.etcd


@pytest.mark.slow
def test_replacement_finishes_with_a_warning_if_members_diverge(requorum: Requorum, three: Cluster) -> None:
    """etcd 3.5.1 can diverge after a crash. Resuming cannot fix that, but a recovery identifies the member to replace."""
    new, other, _ = three.members
    clusters.corrupt_wal(new)
    three.running = cluster.start(three.members[1:], three.etcd_dir)
    requorum.killed_at("done", "promote", 1, "member", "replace", new.name, "-i", three.inventory, *three.yes)
    cluster.kill_at_once(three.running[:1])
    damage.value_flipped(other.data_dir, Random(1))
    three.running += cluster.start([other], three.etcd_dir)
    ended = requorum("resume", requorum.run_name(), *three.yes, code=3)
    assert "the members have different data" in ended.out
    assert lacks(ended.out, "every member is at revision")
    assert not list(three.root.glob("m*/data.requorum/lock.json"))
    requorum("fence", "-i", three.inventory, *three.yes, code=0)
    ended = requorum("recover", "-i", three.inventory, *three.yes, code=3)
    assert f"requorum member replace {other.name}" in ended.out


@pytest.mark.slow
def test_verification_covers_all_five_members_after_two_rejoin(
    requorum: Requorum, etcd_dir: Path, tmp_path: Path
) -> None:
    five = clusters.crash(tmp_path / "five", 5, etcd_dir, "five", 100)
    try:
        for member in five.members[3:]:
            wreck.lose_disk(member)
        report = json.loads(requorum("recover", "-i", five.inventory, *five.yes, "-o", "json", code=0).out)
        assert [row["member"] for row in report["proof"]["rows"]] == [member.name for member in five.members]
    finally:
        five.end()
