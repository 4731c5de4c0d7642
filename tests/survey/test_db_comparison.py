"""Comparing the dbs of a crashed cluster finds altered records, and reports no false differences."""

from pathlib import Path
from random import Random

import pytest

from requorum.etcd.bolt import bbolt
from requorum.etcd.mvcc import dbfile, records
from requorum.features.rehearsal import cluster, damage, scenarios
from requorum.features.rehearsal.gateway import Gateway, b64
from requorum.survey import gather
from requorum.survey.evidence.majority import find_outvoted
from requorum.survey.evidence.model import Comparison, DbEvidence, WalAlignment
from requorum.verdict.decide import decide
from tests.cli.process import wait_until
from tests.damage import cases

NAMES = ("m1", "m2", "m3")


def compare_disks(disks: Path) -> tuple[Comparison, ...]:
    """Return the comparisons from a full survey."""
    dirs = [disks / name / "data" for name in NAMES]
    return gather.survey_dirs(dirs, in_full=True).compared


def test_dbs_of_a_crashed_cluster_agree(disks: Path) -> None:
    comparisons = compare_disks(disks)
    assert {len(comparison.stands) for comparison in comparisons} >= {3}
    assert any(comparison.what.startswith("the revision after entry") for comparison in comparisons)
    assert find_outvoted(comparisons) == ({}, "")


def test_missing_old_digests_do_not_cause_a_mismatch(disks: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """If one member has no digest for an old revision, all members are compared by their live keys."""
    revisions = sorted(dbfile.read_facts(str(disks / name / "data/member/snap/db")).revision for name in NAMES)
    assert revisions[-1] > revisions[0] + 4, "the dbs' revisions are too close together"
    monkeypatch.setattr(records, "DIGESTS_KEPT", (revisions[0] + revisions[-1]) // 4)
    comparisons = compare_disks(disks)
    assert {len(comparison.stands) for comparison in comparisons} >= {3}
    assert find_outvoted(comparisons) == ({}, "")


def test_quick_survey_does_not_change_later_comparisons(disks: Path) -> None:
    first = compare_disks(disks)
    gather.survey_dirs([disks / "m1" / "data"], in_full=False)
    assert compare_disks(disks) == first


@pytest.mark.parametrize("flipped", [False, True])
def test_db_without_a_wal_is_checked_against_another_members_wal(disks: Path, flipped: bool) -> None:
    """No other db remains, but the other member's WAL starts at the first entry."""
    damage.wal_gone(disks / "m1/data", Random(1))
    damage.db_and_snaps_gone(disks / "m2/data", Random(1))
    if flipped:
        damage.value_flipped(disks / "m1/data", Random(1))
    survey = gather.survey_dirs([disks / name / "data" for name in ("m1", "m2")], in_full=True)
    db = survey.members[0].db
    assert isinstance(db, DbEvidence)
    assert (isinstance(db.footing, WalAlignment) and db.footing.kind == "altered") == flipped
    assert db.of_its_log == (not flipped)


def test_wals_identify_the_intact_db_when_all_three_differ(disks: Path) -> None:
    damage.value_flipped(disks / "m1/data", Random(1))
    damage.value_flipped(disks / "m2/data", Random(3))
    survey = gather.survey_dirs([disks / name / "data" for name in NAMES], in_full=True)
    dbs = [member.db for member in survey.members if isinstance(member.db, DbEvidence)]
    assert [isinstance(db.footing, WalAlignment) and db.footing.kind == "altered" for db in dbs] == [True, True, False]
    assert dbs[2].of_its_log
    verdict = decide(survey)
    assert verdict.kind in ("rebuild", "start as is"), verdict.summary
    assert verdict.sources[0].loss.proven_none


@pytest.mark.parametrize("flipped", [False, True])
def test_records_in_only_one_db_are_checked_against_the_wal(disks: Path, flipped: bool) -> None:
    ends = sorted((dbfile.read_facts(str(disks / name / "data/member/snap/db")).revision, name) for name in NAMES)
    (_, (before, second), (last, ahead)) = ends
    if before == last:
        damage.db_gone(disks / second / "data", Random(1))
    db = disks / ahead / "data/member/snap/db"
    if flipped:
        with bbolt.Bolt(str(db)) as bolt:
            bucket = bolt.bucket(b"key")
            assert bucket is not None
            old = next(bytes(item.value) for item in bolt.backwards(bucket) if b'"writer"' in bytes(item.value))
        offset = old.index(b'"writer"') + 2
        new = old[:offset] + bytes([old[offset] ^ 1]) + old[offset + 1 :]
        db.write_bytes(db.read_bytes().replace(old, new))
    survey = gather.survey_dirs([disks / name / "data" for name in NAMES], in_full=True)
    member = next(member for member in survey.members if member.name == ahead)
    assert isinstance(member.db, DbEvidence)
    assert member.db.sound
    assert (isinstance(member.db.footing, WalAlignment) and member.db.footing.kind == "altered") == flipped
    verdict = decide(survey)
    assert not flipped or verdict.start is None or ahead not in verdict.start.members
    assert verdict.sources[0].loss.proven_none


@pytest.mark.slow
def test_removed_members_db_can_be_the_base_for_a_replay(tmp_path: Path, etcd_dir: Path) -> None:
    """The last member's db is damaged, but the two removed members' dbs match the WALs."""
    members = cluster.write_configs(tmp_path, 3, etcd_dir, "removed")
    running = cluster.start(members, etcd_dir)
    try:
        gateway = Gateway(members[0].client_url)
        for number in range(40):
            gateway.call("/v3/kv/put", {"key": b64(f"k{number}"), "value": b64("v")})
        dbs = [str(member.data_dir / "member/snap/db") for member in members]
        wait_until(lambda: {dbfile.read_facts(db).revision for db in dbs} == {41}, "every db has all 40 writes")
        last = members[scenarios.wait_for_leader(members)]
        for other in members:
            if other is not last:
                cases.remove(last, other)
        gateway.close()
        gateway = Gateway(last.client_url)
        gateway.call("/v3/kv/put", {"key": b64("alone"), "value": b64("v")})
        revision = gateway.revision()
        gateway.close()
    finally:
        cluster.kill_at_once(running)
        cluster.kill_processes_under(tmp_path)
    damage.root_zeroed(last.data_dir, Random(1))
    verdict = decide(gather.survey_dirs([member.data_dir for member in members], in_full=True))
    assert verdict.kind == "rebuild", verdict.summary
    assert verdict.sources[0].loss.proven_none, verdict.summary
    assert verdict.sources[0].revision == revision
