"""Recovery of a db whose consistent index is ahead of its data, as etcd 3.5.0 to 3.5.2 can leave it (etcd#13766).

The tests create this drift by raising the index in a crashed member's db, past WAL entries that it has not applied.
"""

from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path

import pytest

from requorum.etcd.mvcc import dbfile
from requorum.etcd.replay import requests
from requorum.etcd.wal import waldir
from requorum.features.rehearsal import cluster
from requorum.features.rehearsal.gateway import Gateway, b64
from requorum.hosts.connection import LocalConnection
from requorum.hosts.etcd_programs import binaries
from requorum.runs.workbench import build
from requorum.survey.evidence.model import DbEvidence, LogEvidence, MemberEvidence, ReplayResult, Survey
from requorum.survey.member.reading import read_dir
from requorum.survey.readers import data_dir as reading
from requorum.verdict.decide import decide
from requorum.verdict.recovery.start_as_is import disk_start_blocker_text


def raise_index(data_dir: Path, by: int) -> None:
    """Raise a db's consistent index without changing its data."""
    db = data_dir / "member" / "snap" / "db"
    index = dbfile.read_facts(str(db)).consistent_index
    raw = db.read_bytes()
    old = b"consistent_index" + index.to_bytes(8, "big")
    assert old in raw
    db.write_bytes(raw.replace(old, b"consistent_index" + (index + by).to_bytes(8, "big")))


def read_crashed_member(root: Path, name: str) -> MemberEvidence:
    """Read one member of the crashed cluster in full."""
    return read_dir(LocalConnection(), str(root / name / "data"), name, wal_dir="", in_full=True)


def has_drifted(root: Path, name: str) -> bool:
    """Return whether a member's index has drifted. etcd 3.5.1 sometimes causes this without the test's help."""
    db = read_crashed_member(root, name).db
    assert isinstance(db, DbEvidence)
    return db.applied_index != db.consistent_index


def most_lagging_member(root: Path) -> str:
    """Return the member with the most unapplied WAL entries, among those without drift."""

    def lag(name: str) -> int:
        evidence = read_crashed_member(root, name)
        assert isinstance(evidence.tail, ReplayResult)
        return evidence.tail.to_index - evidence.tail.from_index

    best = max((name for name in ("m1", "m2", "m3") if not has_drifted(root, name)), key=lag)
    assert lag(best) > 8, "no db lags behind its WAL: the load was too light"
    return best


@pytest.mark.parametrize("writes", [1, 3, 7])
def test_replay_recovers_the_writes_that_the_index_skips(
    disks: Path, etcd_dir: Path, tmp_path: Path, writes: int
) -> None:
    """Starting the member as is would lose them permanently."""
    name = most_lagging_member(disks)
    before = read_crashed_member(disks, name)
    assert isinstance(before.tail, ReplayResult)
    indexes = [index for run in before.tail.writes for index in range(run.first, run.last + 1)]
    raise_index(disks / name / "data", indexes[writes - 1] - before.tail.from_index)
    after = read_crashed_member(disks, name)
    assert isinstance(after.tail, ReplayResult)
    assert isinstance(after.db, DbEvidence)
    assert isinstance(after.log, LogEvidence)
    assert after.db.consistent_index == indexes[writes - 1]
    assert indexes[0] - 8 < after.db.applied_index < indexes[0], "only entries without writes may be skipped"
    assert after.tail.revision == before.tail.revision
    assert "etcd#13766" in disk_start_blocker_text(after)
    recipe = build.Recipe(
        db=after.db.path,
        parts=(build.WalPart(wal_dir=after.log.wal_dir, first=after.tail.from_index + 1, last=after.tail.to_index),),
        revision=after.tail.revision,
        exact=not after.tail.doubts,
        saved_snapshot=False,
    )
    built = build.build(recipe, tmp_path / "out.db", tmp_path / "bench", binaries.find([etcd_dir]))
    assert built.revision == before.tail.revision


def test_drifted_member_is_not_started_as_is(disks: Path) -> None:
    """The others start as is only if neither has drifted and one has the most up-to-date WAL."""
    name = most_lagging_member(disks)
    raise_index(disks / name / "data", 8)
    names = ("m1", "m2", "m3")
    survey = Survey(
        cluster="c",
        at="",
        verified=True,
        members=tuple(read_crashed_member(disks, member_name) for member_name in names),
    )
    verdict = decide(survey)
    wal_ends = {member.name: member.log.last for member in survey.members if isinstance(member.log, LogEvidence)}
    highest = max(last for other, last in wal_ends.items() if other != name)
    startable = [other for other in names if not has_drifted(disks, other)]
    if highest < wal_ends[name] or len(startable) < 2:
        assert verdict.kind == "rebuild"
    else:
        assert verdict.start is not None, verdict.proof[0]
        assert name not in verdict.start.members
        assert [left.member for left in verdict.start.left_behind] == [name]


def test_drift_across_only_conditional_writes_is_detected(etcd_dir: Path, tmp_path: Path) -> None:
    """Kubernetes writes are conditional, so a WAL entry alone does not show whether it changed anything."""
    (node,) = cluster.write_configs(tmp_path, 1, etcd_dir, "guarded")
    with node.config.open("a") as config:
        config.write(f"backend-batch-interval: {3600 * 10**9}\n")
    try:
        running = cluster.start([node], etcd_dir)
        gateway, key = Gateway(node.client_url), b64("/registry/pods/a")
        revision = int(gateway.call("/v3/kv/put", {"key": key, "value": b64("0")})["header"]["revision"])
        gateway.call("/v3/maintenance/defragment", {})  # forces a backend commit
        for count in range(80):
            condition = {"key": key, "target": "MOD", "result": "EQUAL", "mod_revision": str(revision + count)}
            put = {"request_put": {"key": key, "value": b64(f"{count + 1}")}}
            assert gateway.call("/v3/kv/txn", {"compare": [condition], "success": [put]})["succeeded"]
        gateway.close()
        cluster.kill_at_once(running)
    finally:
        cluster.kill_processes_under(tmp_path)
    before = read_dir(LocalConnection(), str(node.data_dir), "m1", wal_dir="", in_full=True)
    assert isinstance(before.db, DbEvidence)
    assert isinstance(before.log, LogEvidence)
    assert before.db.revision == revision
    raise_index(node.data_dir, before.log.last_index - before.db.consistent_index)
    after = read_dir(LocalConnection(), str(node.data_dir), "m1", wal_dir="", in_full=True)
    assert isinstance(after.tail, ReplayResult)
    assert after.tail.revision == revision + 80, "the replay must include the writes that the index marks as applied"
    assert "etcd#13766" in disk_start_blocker_text(after)


def skipped_entries(data: Path, standalone: AbstractContextManager[Gateway]) -> list[int]:
    """Return the entries between the applied and consistent indexes whose writes are missing after etcd starts."""
    db, _, _ = reading.read_member(str(data), str(data / "member" / "wal"), in_full=True)
    assert isinstance(db, DbEvidence)
    wal = waldir.read_log(str(data / "member" / "wal"))
    with standalone as gateway:
        stored = {
            (deleted, kv.key.encode(), b"" if deleted else kv.value.encode())
            for deleted, kv in gateway.history(1, gateway.revision())
        }
    between = range(db.applied_index + 1, db.consistent_index + 1)
    puts = {index: requests.puts_of(requests.request_of(wal.entries[index])) for index in between}
    return [
        index for index, found in puts.items() if found and stored.isdisjoint((False, p.key, p.value) for p in found)
    ]


RunAlone = Callable[[Path, Path], AbstractContextManager[Gateway]]


@pytest.mark.slow
def test_real_etcd_skips_the_entries_reported_as_drift(disks: Path, run_alone: RunAlone, tmp_path: Path) -> None:
    """This covers the injected drift, and any that etcd caused itself, which is rare but also happens on 3.5.30."""
    injected = most_lagging_member(disks)
    raise_index(disks / injected / "data", 8)
    for name in ("m1", "m2", "m3"):
        db = read_crashed_member(disks, name).db
        assert isinstance(db, DbEvidence)
        if name == injected or db.applied_index != db.consistent_index:
            assert skipped_entries(disks / name / "data", run_alone(disks / name / "data", tmp_path / name)), name
