"""Aligning a db with a WAL detects a corrupt consistent index, and a db that the WAL did not produce."""

import os
import shutil
from pathlib import Path

import pytest

from requorum.etcd import messages
from requorum.etcd.bolt import bbolt
from requorum.etcd.mvcc import dbfile
from requorum.etcd.replay import alignment, matching
from requorum.etcd.wal import chain, waldir
from requorum.features.rehearsal import cluster
from requorum.features.rehearsal.gateway import Gateway, b64
from requorum.hosts.connection import LocalConnection
from requorum.hosts.etcd_programs import binaries
from requorum.hosts.system import commands
from requorum.survey import gather
from requorum.survey.evidence.model import DbEvidence, MemberEvidence, ReplayResult, Survey, WalAlignment
from requorum.survey.member import reading
from requorum.verdict import model
from requorum.verdict.decide import decide

BITS = (*range(24), 31, 32, 40, 47, 55, 63)
"""Every bit whose flip can move the index to another existing entry, plus a sample of higher bits."""


def read_crashed_member(root: Path, name: str) -> MemberEvidence:
    """Read one member of the crashed cluster in full."""
    return reading.read_dir(LocalConnection(), str(root / name / "data"), name, wal_dir="", in_full=True)


def db_of(evidence: MemberEvidence) -> DbEvidence:
    assert isinstance(evidence.db, DbEvidence)
    return evidence.db


def survey_of(members: list[MemberEvidence]) -> Survey:
    """Wrap members in a full survey."""
    return Survey(cluster="demo", at="2026-01-01T00:00:00+00:00", verified=True, members=tuple(members))


def set_index(data_dir: Path, index: int) -> None:
    """Overwrite a db's consistent index."""
    path = data_dir / "member" / "snap" / "db"
    old = dbfile.read_facts(str(path)).consistent_index.to_bytes(8, "big")
    raw = path.read_bytes()
    assert b"consistent_index" + old in raw
    path.write_bytes(raw.replace(b"consistent_index" + old, b"consistent_index" + index.to_bytes(8, "big")))


def halve_wal(data_dir: Path) -> None:
    """Truncate the WAL at a record boundary, at half the db's consistent index."""
    half = dbfile.read_facts(str(data_dir / "member/snap/db")).consistent_index // 2
    entries = (record for record in waldir.records_of(str(data_dir / "member/wal")) if record.type == chain.ENTRY)
    record = next(record for record in entries if messages.decode_entry(record.data).index > half)
    os.truncate(record.path, record.offset)


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_flipped_index_bit_loses_no_writes(disks: Path) -> None:
    """A member that would skip or repeat a write is not started. Skipping entries without writes is harmless."""
    others = [read_crashed_member(disks, name) for name in ("m2", "m3")]
    before = read_crashed_member(disks, "m1")
    correct_index = db_of(before).applied_index
    assert isinstance(before.tail, ReplayResult)
    refuted = 0
    for bit in BITS:
        set_index(disks / "m1" / "data", correct_index ^ (1 << bit))
        flipped = read_crashed_member(disks, "m1")
        db = db_of(flipped)
        if isinstance(db.footing, WalAlignment) and db.footing.kind == "unclear":
            refuted += 1
            continue
        assert isinstance(flipped.tail, ReplayResult), bit
        assert flipped.tail.revision == before.tail.revision, bit
        moved = isinstance(db.footing, WalAlignment) and db.footing.kind == "moved"
        refuted += moved
        verdict = decide(survey_of([flipped, *others]))
        if verdict.kind != model.START_AS_IS:  # etcd itself left another member's index ahead of its data
            assert verdict.kind == model.REBUILD
            assert verdict.sources[0].loss.proven_none
        elif moved:
            assert verdict.start is not None
            assert "m1" not in verdict.start.members
        set_index(disks / "m1" / "data", correct_index)
    assert refuted > len(BITS) - 8
    assert db_of(read_crashed_member(disks, "m1")).footing == db_of(before).footing


@pytest.mark.slow
@pytest.mark.parametrize("bit", [20, 24, 47])
def test_index_far_past_the_wal_is_corrected(disks: Path, monkeypatch: pytest.MonkeyPatch, bit: int) -> None:
    """The index suggests that every examined record is newer than the WAL, but they are still found in it."""
    monkeypatch.setattr(alignment, "MAX_REVISIONS", 64)  # scaled down for a db with a few hundred revisions
    before = read_crashed_member(disks, "m1")
    assert isinstance(before.tail, ReplayResult)
    correct_index = db_of(before).applied_index
    set_index(disks / "m1" / "data", correct_index | (1 << bit))
    after = read_crashed_member(disks, "m1")
    assert isinstance(db_of(after).footing, WalAlignment)
    assert db_of(after).applied_index <= correct_index
    assert isinstance(after.tail, ReplayResult)
    assert after.tail.revision == before.tail.revision


@pytest.mark.parametrize("same_cluster", [True, False], ids=["same cluster", "other cluster"])
def test_restored_db_with_an_old_wal_is_not_started(
    disks: Path, etcd_dir: Path, tmp_path: Path, same_cluster: bool
) -> None:
    """etcd would reapply the whole WAL. This cluster's db is realigned, and another cluster's is at most a last resort."""
    etcd_binaries = binaries.find([etcd_dir])
    source = disks / "m2" / "data" / "member" / "snap" / "db"
    if not same_cluster:
        other = tmp_path / "other.db"
        with bbolt.Bolt(str(source)) as bolt:
            last = next(matching.records_of(bolt)).record
        prefix = last.key[:3]
        other.write_bytes(source.read_bytes().replace(prefix, bytes(byte ^ 1 for byte in prefix)))
        source = other
    restored = tmp_path / "restored"
    commands.run(
        [
            etcd_binaries.etcdutl,
            "snapshot",
            "restore",
            str(source),
            "--data-dir",
            str(restored),
            "--skip-hash-check=true",
        ],
        seconds=60,
    )
    target = disks / "m1" / "data" / "member" / "snap" / "db"
    shutil.copy(restored / "member" / "snap" / "db", target)
    evidence = read_crashed_member(disks, "m1")
    db = db_of(evidence)
    assert isinstance(db.footing, WalAlignment)
    verdict = decide(survey_of([evidence, read_crashed_member(disks, "m2"), read_crashed_member(disks, "m3")]))
    assert verdict.start is None or "m1" not in verdict.start.members
    if same_cluster:
        assert db.footing.kind in ("moved", "unclear")
        index = db_of(read_crashed_member(disks, "m2")).applied_index
        assert index - 16 <= db.applied_index <= index  # entries after the last write may have changed nothing
    else:
        assert db.footing.kind == "refuted"
        assert not [source.id for source in verdict.sources if source.db == str(target) and not source.last_resort]


@pytest.mark.slow
@pytest.mark.parametrize("index", [1 << 6, 100, 1 << 62])
def test_index_of_a_db_without_a_wal_is_checked_against_another_wal(disks: Path, index: int) -> None:
    shutil.rmtree(disks / "m1" / "data" / "member" / "wal")
    (disks / "m2" / "data" / "member" / "snap" / "db").unlink()
    dirs = [disks / name / "data" for name in ("m1", "m2")]
    baseline = gather.survey_dirs(dirs, in_full=True)
    before = db_of(baseline.members[0])
    assert not isinstance(before.footing, WalAlignment)
    best = decide(baseline).sources[0]
    set_index(disks / "m1" / "data", before.consistent_index ^ index)
    evidence = gather.survey_dirs(dirs, in_full=True)
    db = db_of(evidence.members[0])
    assert isinstance(db.footing, WalAlignment)
    assert db.footing.kind in ("moved", "unclear")
    assert db.applied_index <= before.consistent_index
    if db.footing.kind == "moved":
        realigned = decide(evidence).sources[0]
        assert (realigned.revision, realigned.loss.at_most) == (best.revision, best.loss.at_most)


@pytest.mark.parametrize("succeeds", [True, False], ids=["condition true", "condition false"])
def test_index_past_a_conditional_write_is_corrected_only_if_it_succeeded(
    etcd_dir: Path, tmp_path: Path, succeeds: bool
) -> None:
    """etcd 3.5.1 can leave such an index. The db has no WAL of its own, and its keys determine the condition's result."""
    (node,) = cluster.write_configs(tmp_path / "cluster", 1, etcd_dir, "ahead")
    running = cluster.start([node], etcd_dir)
    gateway = Gateway(node.client_url)
    try:
        mods = [
            int(gateway.call("/v3/kv/put", {"key": b64("/a"), "value": b64(str(n))})["header"]["revision"])
            for n in range(40)
        ]
        running[0].terminate()  # a clean shutdown commits everything that was applied
        running[0].wait(30)
        with node.config.open("a") as config:
            config.write(f"backend-batch-interval: {3600 * 10**9}\n")
        running = cluster.start([node], etcd_dir)
        gateway.close()
        gateway = Gateway(node.client_url)
        condition = {
            "key": b64("/a"),
            "target": "MOD",
            "result": "EQUAL",
            "mod_revision": str(mods[-1] if succeeds else mods[0]),
        }
        put = {"request_put": {"key": b64("/a"), "value": b64("guarded")}}
        response = gateway.call("/v3/kv/txn", {"compare": [condition], "success": [put]})
        assert bool(response.get("succeeded")) == succeeds
    finally:
        gateway.close()
        cluster.kill_at_once(running)
    for name, removed in (("m1", "member/wal"), ("m2", "member/snap/db")):
        shutil.copytree(node.data_dir, tmp_path / name)
        path = tmp_path / name / removed
        shutil.rmtree(path) if path.is_dir() else path.unlink()
    wal = waldir.read_log(str(node.data_dir / "member/wal"))
    set_index(tmp_path / "m1", wal.last[1])
    evidence = gather.survey_dirs([tmp_path / "m1", tmp_path / "m2"], in_full=True)
    db, best = db_of(evidence.members[0]), decide(evidence).sources[0]
    assert (isinstance(db.footing, WalAlignment) and db.footing.kind == "moved") == succeeds, db.footing
    assert (db.applied_index < wal.last[1]) == succeeds
    assert best.revision == mods[-1] + succeeds


@pytest.mark.slow
@pytest.mark.parametrize("bit", [2, 5, 20, 50])
def test_index_past_a_truncated_wal_is_checked_against_another_wal(disks: Path, bit: int) -> None:
    dirs = [disks / name / "data" for name in ("m1", "m2", "m3")]
    dirs.sort(key=lambda path: -dbfile.read_facts(str(path / "member/snap/db")).consistent_index)
    halve_wal(dirs[0])
    for other in dirs[1:]:
        (other / "member/snap/db").unlink()
    baseline = gather.survey_dirs(dirs, in_full=True)
    before, best = db_of(baseline.members[0]), decide(baseline).sources[0]
    assert isinstance(before.footing, WalAlignment)
    assert before.footing.kind == "beyond"
    set_index(dirs[0], before.consistent_index ^ (1 << bit))
    flipped = gather.survey_dirs(dirs, in_full=True)
    after = decide(flipped).sources[0]
    assert (after.revision, after.loss) == (best.revision, best.loss), db_of(flipped.members[0]).footing


def test_restored_db_newer_than_a_truncated_wal_leaves_the_loss_unproven(disks: Path) -> None:
    """The restore reset the index to 1. The WAL is readable from start to end, but lacks the db's newest writes."""
    data_dir = disks / "m1/data"
    halve_wal(data_dir)
    set_index(data_dir, 1)
    evidence = gather.survey_dirs([data_dir], in_full=True)
    db, best = db_of(evidence.members[0]), decide(evidence).sources[0]
    assert isinstance(db.footing, WalAlignment)
    assert db.footing.kind == "unclear"
    assert best.revision == db.revision
    assert best.loss.unproven


def test_conditions_tell_a_flipped_index_from_repeated_writes(
    etcd_dir: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The client writes the same values in every round, and the WAL is taken not to begin with an empty store."""
    monkeypatch.setattr(alignment, "MAX_REVISIONS", 50)
    (node,) = cluster.write_configs(tmp_path / "cluster", 1, etcd_dir, "repeats")
    mods: dict[str, int] = {}
    rounds = [f"/key/{n}" for n in range(20)] * 4
    for name, keys in {"early": rounds, "late": rounds, "last": []}.items():
        running = cluster.start([node], etcd_dir)
        gateway = Gateway(node.client_url)
        try:
            for key in map(b64, keys):
                condition = {"key": key, "target": "MOD", "result": "EQUAL", "mod_revision": str(mods.get(key, 0))}
                put = {"request_put": {"key": key, "value": key}}
                response = gateway.call("/v3/kv/txn", {"compare": [condition], "success": [put]})
                assert response["succeeded"]
                mods[key] = int(response["header"]["revision"])
            if name != "late":  # each WAL ends with a write that is not among the late db's last ones
                gateway.call("/v3/kv/put", {"key": b64(f"/{name}"), "value": b64("end")})
            running[0].terminate()
            running[0].wait(30)
        finally:
            gateway.close()
            cluster.kill_at_once(running)
        shutil.copytree(node.data_dir, tmp_path / name)

    def align(db: str, wal: str) -> alignment.WalAlignment | None:
        entries = list(waldir.entries_of(waldir.read_log(str(tmp_path / wal / "member/wal"))))
        facts = dbfile.read_facts(str(tmp_path / db / "member/snap/db"))
        return alignment.align_with_entries(facts, entries, begins_empty=False)

    assert align("late", "early") is None  # this db really is ahead
    index = dbfile.read_facts(str(tmp_path / "late/member/snap/db")).consistent_index
    set_index(tmp_path / "late", index | 1 << 25)
    aligned = align("late", "last")
    assert aligned is not None
    assert (aligned.kind, aligned.index) == (alignment.MOVED, index)
