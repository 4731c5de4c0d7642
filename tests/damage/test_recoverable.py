"""Test the count of recoverable writes, and the detection of hybrids, on a real cluster that was once restored."""

import gzip
import json
import os
import shutil
import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest

from requorum.features.rehearsal import damage
from tests.cli.process import Requorum
from tests.damage import backups, campaign, cases, draw, judge, rawdisk, recoverable, trial, truth
from tests.damage.backups import Backup, BackupSet
from tests.damage.cli_claims import Claim
from tests.damage.outcome import Outcome, count_dropped
from tests.damage.stage import Stage

pytestmark = pytest.mark.etcd


@pytest.fixture(scope="module")
def restored(binaries_dir: Path, tmp_path_factory: pytest.TempPathFactory) -> cases.Killed:
    root = tmp_path_factory.mktemp("restored")
    return cases.kill(root, binaries_dir, 1, writes=200, with_past=True, restored=True)


@pytest.fixture
def stage(restored: cases.Killed, tmp_path: Path) -> Stage:
    """Provide a copy of the cluster with intact WALs and no usable db."""
    stage = Stage(restored, tmp_path, cases.copy_cluster(restored, tmp_path), Random(1))
    trial.apply_damage(stage, {"m1": ["db gone"], "m2": ["db cut"], "m3": ["value flipped"]})
    return stage


def held_with(stage: Stage, *files: Backup) -> recoverable.Recoverable:
    backups.place_all(stage, BackupSet(files=files))
    return truth.find_recoverable(stage, stage.members)


def contents(stage: Stage, name: str) -> judge.StoreContents:
    return judge.from_db(name, stage.killed.backups[name])


def writes_after(stage: Stage, name: str = "") -> int:
    revision = contents(stage, name).revision if name else 0
    return sum(write.acknowledged and write.revision > revision for write in stage.killed.operations)


def counted(stage: Stage, held: recoverable.Recoverable, **names: list[str]) -> Outcome:
    """Return the outcome of a case whose ``results`` or ``offers`` are these bare backups."""
    outcome = Outcome(
        **{
            field: [(name, truth.ground_truth(stage, {}, [contents(stage, name)])) for name in listed]
            for field, listed in names.items()
        }
    )
    count_dropped(stage, outcome, held)
    return outcome


def zero_entry(stage: Stage, member: str, index: int) -> None:
    (path,) = rawdisk.wal_files(stage.member(member).data_dir)
    for record in rawdisk.records(path):
        if record.type == rawdisk.ENTRY and rawdisk.varint_field(record.data, 3) == index:
            damage.write_at(path, record.offset, bytes(record.end - record.offset))


@pytest.mark.slow
@pytest.mark.parametrize("place", ["given", "in a data dir", "next to a data dir"])
def test_bare_backup_drops_the_writes_in_the_wal(stage: Stage, place: backups.Place) -> None:
    outcome = counted(stage, held_with(stage, Backup(name="middle", place=place)), results=["middle"])
    assert outcome.dropped == writes_after(stage, "middle") > 0
    assert not outcome.excused
    assert campaign.Campaign(recoverable_writes_lost=outcome.dropped).failed


def test_bare_backup_drops_nothing_without_wals(stage: Stage) -> None:
    trial.apply_damage(stage, dict.fromkeys(stage.killed.names, ("all WAL gone",)))
    assert not counted(stage, held_with(stage, Backup(name="middle")), results=["middle"]).dropped


def test_undecided_verdict_counts_its_first_offer(stage: Stage) -> None:
    held = held_with(stage, Backup(name="early"))
    assert counted(stage, held, offers=["early", "middle"]).dropped == writes_after(stage, "early")
    assert counted(stage, held, results=["early"], offers=["middle"]).dropped == writes_after(stage, "early")
    assert counted(stage, held).dropped == writes_after(stage)


def test_run_ends_only_at_an_entry_that_every_wal_lacks(stage: Stage) -> None:
    indexes = recoverable.write_indexes(stage.timeline)
    first = next(write for write in indexes if write.revision > contents(stage, "early").revision + 5)
    zero_entry(stage, "m1", indexes[first])
    zero_entry(stage, "m2", indexes[first])
    zero_entry(stage, "m3", indexes[first] + 10)
    assert len(held_with(stage, Backup(name="early")).writes) == writes_after(stage)
    zero_entry(stage, "m3", indexes[first])
    assert max(write.revision for write in held_with(stage).writes) < first.revision
    assert len(held_with(stage, Backup(name="late")).writes) == writes_after(stage)


def test_set_aside_db_and_wals_are_used(stage: Stage) -> None:
    shutil.copytree(stage.killed.earlier / "m1", stage.member("m1").directory / "data.old")
    for member in stage.members:
        (member.data_dir / "member/snap/db").unlink(missing_ok=True)
        (member.data_dir / "member").rename(member.data_dir / "member.bak")
    assert len(held_with(stage).writes) == writes_after(stage)


def test_damaged_and_abandoned_backups_are_not_bases(stage: Stage) -> None:
    damaged = [Backup(name="late", damage=kind) for kind in backups.DAMAGE]
    held = held_with(stage, *damaged, Backup(name="abandoned"), Backup(name="abandoned-ahead"))
    assert not held.writes
    assert not any(held.excused.values())
    assert all(backup.damaged == (backup.path.read_bytes() != backup.original.read_bytes()) for backup in stage.backups)


def test_only_the_restored_backup_reaches_across_the_restore(stage: Stage) -> None:
    outcome = counted(stage, held_with(stage, Backup(name="older")), results=["older"])
    assert (outcome.dropped, outcome.excused) == (0, {})
    outcome = counted(stage, held_with(stage, Backup(name="origin")), results=["origin"])
    assert (outcome.dropped, outcome.excused) == (writes_after(stage, "origin"), {})


def test_abandoned_backup_drops_every_write_since_the_restore(stage: Stage) -> None:
    assert not writes_after(stage, "abandoned-ahead"), "its revision is not the highest"
    outcome = counted(stage, held_with(stage, Backup(name="late")), results=["abandoned-ahead"])
    assert outcome.dropped == writes_after(stage, "origin")


def test_hybrid_is_false_even_with_an_unknown_loss(stage: Stage) -> None:
    pure = contents(stage, "abandoned")
    claim = Claim(by="rebuild", kind="exact revision", text="", number=pure.revision)
    assert judge.check_claim(claim, truth.ground_truth(stage, {}, [pure])) is None
    mixed = replace(pure, state={**pure.state, **contents(stage, "late").state})
    assert judge.check_claim(claim, truth.ground_truth(stage, {}, [mixed])).kind == "hybrid"


def test_cases_cover_every_kind_of_backup(stage: Stage) -> None:
    sets = [draw.random_case(["m1"], Random(n), saved=[*stage.killed.backups]).backups for n in range(500)]
    traits = {trait for drawn in sets for part in (drawn, *drawn.files) for trait in part.traits}
    assert traits >= {*stage.killed.backups, *backups.DAMAGE, "gzip", "as a directory", "dates lost"}
    assert traits >= {*backups.STORE_FAULTS}
    backups.place_all(stage, BackupSet(files=(Backup(name="older", gzipped=True),), as_directory=True))
    (packed,), original = stage.snapshots[0].iterdir(), stage.killed.backups["older"]
    assert gzip.decompress(packed.read_bytes()) == original.read_bytes()
    assert packed.stat().st_mtime == original.stat().st_mtime


def test_count_loads_none_of_the_code_that_it_checks() -> None:
    argv = [sys.executable, "-c", "import sys, tests.damage.recoverable; print(*sys.modules)"]
    loaded = subprocess.check_output(argv, text=True, cwd=Path(__file__).parents[2]).split()
    assert not {f"requorum.{name}" for name in ("verdict", "survey", "etcd.bolt", "etcd.mvcc", "etcd.wal")} & {*loaded}


@pytest.mark.parametrize("left", ["backup", "wal"])
def test_data_next_to_one_member_clusters_is_offered(restored: cases.Killed, tmp_path: Path, left: str) -> None:
    stage = Stage(restored, tmp_path, cases.copy_cluster(restored, tmp_path), Random(1))
    for member in stage.members:
        if left == "wal":
            os.renames(member.data_dir / "member/wal", member.directory / "elsewhere/wal")
        shutil.rmtree(member.data_dir)
        argv = [restored.etcd_dir / "etcdutl", "snapshot", "restore", restored.backups["early"]]
        subprocess.run([*argv, "--data-dir", member.data_dir], check=True, capture_output=True)
    if left == "backup":
        backups.place_all(stage, BackupSet(files=(Backup(name="late", place="next to a data dir"),)))
    trial._write_inventory(stage)
    verdict = json.loads(Requorum(tmp_path)("survey", *trial._input_args(stage), "--verify", "-o", "json", code=0).out)[
        "verdict"
    ]
    assert contents(stage, "late").revision <= max(source["revision"] for source in verdict["sources"])
