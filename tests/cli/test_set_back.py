"""A quorum that was set back and went on, and the one disk that still holds what it has forgotten."""

import json
import re
import shutil
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from requorum.etcdfiles.faults import EtcdFileError
from requorum.etcdfiles.mvcc import dbfile
from requorum.rehearsal import cluster
from requorum.rehearsal.cluster import Member
from requorum.rehearsal.gateway import b64
from requorum.rehearsal.load import Load
from tests.limits import patient

from .clusters import Cluster
from .process import Requorum, wait_until
from .wording import lacks

pytestmark = pytest.mark.etcd

LOST = 40


def _write(three: Cluster, members: int, prefix: str, count: int) -> None:
    """Start some members, have so many writes acknowledged, and kill them."""
    three.running += cluster.start(three.members[:members], three.etcd_dir)
    load = Load([member.client_url for member in three.members[:members]], writers=2, seed=1, prefix=prefix)
    load.start()
    try:
        load.wait_for(count, seconds=patient(60))
    finally:
        load.stop()


def _revision_of(member: Member) -> int:
    """The revision of a db file, while etcd writes to it: 0 where it cannot be read just then."""
    try:
        return dbfile.read_facts(str(member.data_dir / "member/snap/db")).revision
    except EtcdFileError:
        return 0


def _verdict(requorum: Requorum, three: Cluster, *words: str) -> dict[str, Any]:
    told = json.loads(requorum("survey", "-i", three.inventory, "-o", "json", *words, code=0, answers=True).out)
    verdict: dict[str, Any] = told["verdict"]
    return verdict


@pytest.mark.parametrize("forgotten", [True, False])
def test_what_only_a_stopped_disk_holds(requorum: Requorum, three: Cluster, forgotten: bool) -> None:
    """Its log is gone, so only its db can tell whether it lags, or holds what the others were set back behind: then it is not
    replaced, and once all are down nobody says that nothing is lost."""
    first, last = three.members[:2], three.members[2]
    for member in first if forgotten else ():
        shutil.copytree(member.data_dir, member.directory / "image")
    _write(three, 3, "later/", LOST)
    written = three.revision()
    wait_until(lambda: _revision_of(last) >= written, "etcd has written to its db what it acknowledged")
    three.kill()
    for member in first if forgotten else ():
        shutil.rmtree(member.data_dir)
        (member.directory / "image").rename(member.data_dir)
        (member.directory / "etcd.log").unlink()
    shutil.rmtree(last.data_dir / "member/wal")
    _write(three, 2, "since/", 6 * LOST)
    living = _verdict(requorum, three)
    assert living["rule"] == ("B" if forgotten else "E"), living["summary"]
    if forgotten:
        assert "m3's disk has at most" in living["summary"]
        requorum.fails("stopped-disk-ahead", "member", "replace", "m3", "-i", three.inventory, *three.yes)
    three.kill()
    dead = _verdict(requorum, three, "--verify")
    assert dead["rule"] == ("H" if forgotten else "I"), dead["proof"][0]
    assert ("no write lost" in dead["summary"]) != forgotten


def _restore_by_hand(three: Cluster, members: Sequence[Member], *more: str) -> None:
    """As a runbook has it, under a token of its own unless ``more`` gives other flags."""
    together = ",".join(f"{member.name}={member.peer_url}" for member in members)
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
        own = ["--name", member.name, "--initial-advertise-peer-urls", member.peer_url]
        words = [*argv, *own, "--initial-cluster", together, "--initial-cluster-token", "by-hand", *more]
        subprocess.run(words, check=True, capture_output=True, timeout=60)


def _forget_the_beginning(three: Cluster, members: Sequence[Member]) -> None:
    """Write until each log has a second segment and snapshots in it, and purge the first, as etcd does after a while."""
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
def test_what_an_old_disk_holds_of_before_a_restore(requorum: Requorum, three: Cluster, since: int) -> None:
    """Two members were restored by hand from an older backup, long ago: the third, which nobody wiped, still holds what was
    written after that backup, whether it counts more revisions than they do now or fewer, or theirs were raised."""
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
    _forget_the_beginning(three, first)
    _write(three, 2, "since/", since)
    dead = _verdict(requorum, three, "--verify")
    assert lacks(dead["summary"], "no write lost")
    assert "m3" in json.dumps([dead["summary"], dead["findings"]]), dead["summary"]


@pytest.mark.parametrize("others_wiped", [True, False])
def test_one_member_restored_under_the_same_token(requorum: Requorum, three: Cluster, others_wiped: bool) -> None:
    """Its first entries match the others', so only its db shows whether they have what it was restored from."""
    first, last = three.members[:2], three.members[2]
    token = re.search(r"initial-cluster-token: (.*)", last.config.read_text())[1]
    everyone = ",".join(f"{member.name}={member.peer_url}" for member in three.members)
    _restore_by_hand(three, [last], "--initial-cluster", everyone, "--initial-cluster-token", token)
    for member in first if others_wiped else ():
        shutil.rmtree(member.data_dir)
    _write(three, 2, "since/", dbfile.read_facts(str(three.saved)).revision + LOST)
    verdict = _verdict(requorum, three)
    assert verdict["rule_code"] == ("disk-ahead-of-live" if others_wiped else "quorum-running"), verdict["summary"]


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
