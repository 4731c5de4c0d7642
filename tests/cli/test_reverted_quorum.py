"""A quorum keeps running after being reverted to older data, while one stopped disk still has the lost writes."""

import json
import re
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from requorum.etcd.mvcc import dbfile
from requorum.features.rehearsal import cluster
from requorum.features.rehearsal.cluster import Member
from requorum.features.rehearsal.gateway import b64
from requorum.features.rehearsal.load import Load
from tests.limits import scaled_timeout

from .clusters import Cluster, db_revision
from .process import Requorum, wait_until
from .wording import lacks

pytestmark = pytest.mark.etcd

LOST = 40


def _write(three: Cluster, members: int, prefix: str, count: int) -> None:
    """Start the first ``members`` members, and write until ``count`` writes are acknowledged."""
    three.running += cluster.start(three.members[:members], three.etcd_dir)
    load = Load([member.client_url for member in three.members[:members]], writers=2, seed=1, prefix=prefix)
    load.start()
    try:
        load.wait_for(count, seconds=scaled_timeout(60))
    finally:
        load.stop()


def _verdict(requorum: Requorum, three: Cluster, *words: str) -> dict[str, Any]:
    report = json.loads(requorum("survey", "-i", three.inventory, "-o", "json", *words, code=0, answers=True).out)
    verdict: dict[str, Any] = report["verdict"]
    return verdict


@pytest.mark.slow
@pytest.mark.parametrize("forgotten", [True, False])
def test_stopped_db_shows_whether_it_lags_or_the_quorum_was_reverted(
    requorum: Requorum, three: Cluster, forgotten: bool
) -> None:
    """The member has no WAL. If it has writes that the quorum lost, it is not replaced, and the loss is reported."""
    first, last = three.members[:2], three.members[2]
    for member in first if forgotten else ():
        shutil.copytree(member.data_dir, member.directory / "image")
    _write(three, 3, "later/", LOST)
    written = three.revision()
    wait_until(lambda: db_revision(last) >= written, "the db has every acknowledged write")
    three.kill()
    for member in first if forgotten else ():
        shutil.rmtree(member.data_dir)
        (member.directory / "image").rename(member.data_dir)
        (member.directory / "etcd.log").unlink()
    shutil.rmtree(last.data_dir / "member/wal")
    _write(three, 2, "since/", 6 * LOST)
    live = _verdict(requorum, three)
    assert live["rule"] == ("B" if forgotten else "E"), live["summary"]
    if forgotten:
        assert "m3's disk has at most" in live["summary"]
        requorum.fails("stopped-disk-ahead", "member", "replace", "m3", "-i", three.inventory, *three.yes)
    three.kill()
    dead = _verdict(requorum, three, "--verify")
    assert dead["rule"] == ("H" if forgotten else "I"), dead["proof"][0]
    assert ("no write lost" in dead["summary"]) != forgotten


def _restore_by_hand(three: Cluster, members: Sequence[Member], *more: str) -> None:
    """Restore the saved snapshot with etcdutl, using a new cluster token unless the extra flags override it."""
    initial_cluster = ",".join(f"{member.name}={member.peer_url}" for member in members)
    for member in members:
        shutil.rmtree(member.data_dir)
        argv: list[str | Path] = [
            three.etcd_dir / "etcdutl",
            "snapshot",
            "restore",
            three.saved,
            "--data-dir",
            member.data_dir,
        ]
        identity = ["--name", member.name, "--initial-advertise-peer-urls", member.peer_url]
        words = [*argv, *identity, "--initial-cluster", initial_cluster, "--initial-cluster-token", "by-hand", *more]
        subprocess.run(words, check=True, capture_output=True, timeout=60)


def _purge_first_segment(three: Cluster, members: Sequence[Member]) -> None:
    """Write until each WAL has a second segment with snapshots, then purge the first segment as etcd would."""
    value = b64("x" * (1 << 20))
    for number in range(70):
        three.call("/v3/kv/put", key=b64(f"big/{number % 3}"), value=value)
    for number in range(120):
        three.call("/v3/kv/put", key=b64(f"small/{number % 3}"), value=b64("x"))
    three.kill()
    for member in members:
        segments = sorted((member.data_dir / "member/wal").glob("*.wal"))
        assert len(segments) > 1
        segments[0].unlink()


@pytest.mark.parametrize("since", [20, 20 * LOST])
@pytest.mark.slow
def test_old_disk_with_writes_lost_in_a_restore_is_reported(requorum: Requorum, three: Cluster, since: int) -> None:
    """Two members were restored from an older backup long ago. The third still has the writes made after that backup.

    The result must not depend on which side has more revisions, or on a revision bump.
    """
    first = three.members[:2]
    if since == 20:
        _write(three, 3, "later/", 20 * LOST)
        three.kill()
        _restore_by_hand(three, first, "--bump-revision=1000000", "--mark-compacted")
    else:
        _restore_by_hand(three, first)
    for member in first:
        three.set(member, snapshot_count="50")
    three.running += cluster.start(first, three.etcd_dir)
    _purge_first_segment(three, first)
    _write(three, 2, "since/", since)
    dead = _verdict(requorum, three, "--verify")
    assert lacks(dead["summary"], "no write lost")
    assert "m3" in json.dumps([dead["summary"], dead["findings"]]), dead["summary"]


@pytest.mark.slow
@pytest.mark.parametrize("others_wiped", [True, False])
def test_member_restored_with_the_same_token_is_compared_by_db(
    requorum: Requorum, three: Cluster, others_wiped: bool
) -> None:
    """Its first entries match the others', so only its db shows whether they have what it was restored from."""
    first, last = three.members[:2], three.members[2]
    token = re.search(r"initial-cluster-token: (.*)", last.config.read_text())[1]
    initial_cluster = ",".join(f"{member.name}={member.peer_url}" for member in three.members)
    _restore_by_hand(three, [last], "--initial-cluster", initial_cluster, "--initial-cluster-token", token)
    for member in first if others_wiped else ():
        shutil.rmtree(member.data_dir)
    _write(three, 2, "since/", dbfile.read_facts(str(three.saved)).revision + LOST)
    verdict = _verdict(requorum, three)
    assert verdict["rule_code"] == ("disk-ahead-of-live" if others_wiped else "quorum-running"), verdict["summary"]


@pytest.mark.slow
@pytest.mark.parametrize("more", [(), ("--bump-revision=1000000", "--mark-compacted")], ids=["plain", "bumped"])
def test_an_old_disk_is_not_ahead_of_a_restore_that_has_all_its_writes(requorum, three, more):
    """Clients' transactions have failed since, so counting WAL entries would put the restore too early."""
    three.start()
    # End with a put: --mark-compacted erases trailing deletes, and then only a lower bound can be found.
    three.call("/v3/kv/put", key=b64("last"), value=b64("x"))
    restored_at = three.revision()
    three.save_snapshot()
    three.kill()
    _restore_by_hand(three, three.members[:2], *more)
    _write(three, 2, "since/", 8 * LOST)
    report = requorum.json("survey", "-i", three.inventory, code=0)
    assert {member["db"]["restored_revision"] for member in report["survey"]["members"][:2]} == {restored_at}
    assert report["verdict"]["rule_code"] == "quorum-running", report["verdict"]["summary"]


@pytest.mark.slow
def test_restored_revision_is_a_lower_bound_if_compaction_erased_the_last_writes(requorum, three):
    three.start()
    three.call("/v3/kv/put", key=b64("kept"), value=b64("x"))
    last_kept = three.revision()
    three.call("/v3/kv/put", key=b64("erased"), value=b64("x"))
    three.call("/v3/kv/deleterange", key=b64("erased"))
    three.save_snapshot()
    three.kill()
    _restore_by_hand(three, three.members[:2], "--bump-revision=1000000", "--mark-compacted")
    _write(three, 2, "since/", 8 * LOST)
    report = requorum.json("survey", "-i", three.inventory, code=0)
    for member in report["survey"]["members"][:2]:
        assert last_kept <= member["db"]["restored_revision"] <= last_kept + 2
