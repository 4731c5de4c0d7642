"""Survey and rebuild copied data dirs that are all damaged or that contradict each other."""

import json
import re
from pathlib import Path
from random import Random

import pytest

from requorum.etcd import datadir
from requorum.etcd.mvcc import dbfile
from requorum.etcd.wal import waldir
from requorum.features.rehearsal import damage, wreck

from .process import Requorum, finding_codes


def dirs_of(disks: Path) -> list[Path]:
    """Return the three data dirs."""
    return [disks / name / "data" for name in ("m1", "m2", "m3")]


def sorted_by_wal(disks: Path) -> list[Path]:
    """Return the data dirs, starting with the most up-to-date WAL."""

    def last(data_dir: Path) -> tuple[int, int]:
        return waldir.read_log(datadir.layout_of(str(data_dir)).wal_dir).last

    return sorted(dirs_of(disks), key=last, reverse=True)


def sorted_by_db(disks: Path) -> list[Path]:
    """Return the data dirs by ascending db revision, so that every db has the records of the first."""

    def revision(data_dir: Path) -> int:
        return dbfile.read_facts(datadir.layout_of(str(data_dir)).db).revision

    return sorted(dirs_of(disks), key=revision)


def test_three_damaged_data_dirs_rebuild_without_loss_or_modification(
    requorum: Requorum, disks: Path, etcd_dir: Path, tmp_path: Path
) -> None:
    rng, (first, second, third) = Random(1), sorted_by_wal(disks)
    damage.root_zeroed(first, rng)
    damage.tail_flipped(second, rng)
    damage.last_wal_cut_in_a_record(third, rng)
    before = wreck.fingerprint(disks)
    out = tmp_path / "out.db"
    words = ("rebuild", first, second, third, "-o", out, "--etcd-dir", etcd_dir)
    report = json.loads(requorum(*words, "--format", "json", code=0, seconds=60).out)
    assert report["source"]["kind"] in ("merged log", "own log")
    assert report["source"]["loss"]["at_most"] == 0
    assert not report["source"]["loss"]["unproven"]
    assert out.exists()
    assert wreck.fingerprint(disks) == before


def test_complete_wal_rebuilds_without_a_db(requorum: Requorum, disks: Path, etcd_dir: Path, tmp_path: Path) -> None:
    for path in dirs_of(disks):
        damage.db_gone(path, Random(1))
    words = ("rebuild", *dirs_of(disks), "-o", tmp_path / "out.db", "--etcd-dir", etcd_dir)
    output = requorum(*words, code=0, seconds=60).out
    assert re.search(r"built from the WAL entries of .+: no write lost", output)
    assert "excludes rule" not in output


def test_two_conflicting_dbs_without_wals_need_a_chosen_source(
    requorum: Requorum, disks: Path, etcd_dir: Path, tmp_path: Path
) -> None:
    other, path, _ = sorted_by_db(disks)
    damage.value_flipped(other, Random(2))
    for entry in (path, other):
        damage.wal_gone(entry, Random(0))
    out = tmp_path / "out.db"
    words = ("rebuild", path, other, "-o", out, "--etcd-dir", etcd_dir)
    ended = requorum.fails("undecided", *words)
    assert "the records up to revision" in ended.err
    assert "--source" in ended.hint
    assert not out.exists()
    output = requorum(*words, "--source", f"{path.parent.name}: bare db", code=3, seconds=60).out
    assert f"omits data that is in {other.parent.name}'s db: " in output
    assert out.exists()


def test_wal_decides_between_two_conflicting_dbs(
    requorum: Requorum, disks: Path, etcd_dir: Path, tmp_path: Path
) -> None:
    other, path, _ = sorted_by_db(disks)
    damage.value_flipped(other, Random(2))
    out = tmp_path / "out.db"
    output = requorum("rebuild", path, other, "-o", out, "--etcd-dir", etcd_dir, code=0, seconds=60).out
    assert "data does not match the WAL entries" in " ".join(output.split())
    assert f"built from {path.parent.name}'s db and " in output
    assert out.exists()


@pytest.mark.slow
def test_db_that_differs_from_the_majority_is_reported(requorum: Requorum, disks: Path) -> None:
    other, *_ = sorted_by_db(disks)
    damage.value_flipped(other, Random(2))
    report = json.loads(requorum("survey", "--verify", *dirs_of(disks), "-o", "json", code=0, seconds=60).out)
    assert "data-diverged" in finding_codes(report, subject=other.parent.name)
    assert report["verdict"]["differences"]
