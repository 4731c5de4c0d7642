"""Damaged and invalid files in a data dir are reported clearly and never modified."""

import os
import random
from collections.abc import Callable
from pathlib import Path

import pytest

from requorum.features.rehearsal import wreck

from .clusters import Cluster
from .process import Requorum, finding_codes


def _replace(path: Path, content: bytes) -> None:
    path.unlink()
    path.write_bytes(content)


def _used(path: Path) -> bytes:
    return path.read_bytes().rstrip(b"\0")


def _directory(path: Path) -> None:
    path.unlink()
    path.mkdir()


def _pipe(path: Path) -> None:
    path.unlink()
    os.mkfifo(path)


def _loop(path: Path) -> None:
    path.unlink()
    path.symlink_to(path)


FILE_DAMAGE: dict[str, Callable[[Path], None]] = {
    "gone": lambda path: path.unlink(),
    "truncated": lambda path: _replace(path, _used(path)[: len(_used(path)) * 2 // 5]),
    "empty": lambda path: _replace(path, b""),
    "zeroes": lambda path: _replace(path, bytes(max(len(_used(path)), 4096))),
    "random": lambda path: _replace(path, random.Random(7).randbytes(100_000)),
    "text": lambda path: _replace(path, b"This is my shopping list: one etcd, three disks.\n" * 400),
    "directory": _directory,
    "pipe": _pipe,
    "symlink loop": _loop,
}


@pytest.mark.parametrize("kind", FILE_DAMAGE)
@pytest.mark.parametrize("place", ["db", "wal"])
def test_bad_db_or_wal_is_reported_and_plan_uses_the_other(
    requorum: Requorum, one: Cluster, place: str, kind: str
) -> None:
    path: Path = getattr(one, place)
    FILE_DAMAGE[kind](path)
    before = one.disks(), one.configs()
    expected = {f"{place}-missing", f"{place}-not-read", f"{place}-damaged"}
    if (place, kind) == ("wal", "truncated"):  # a cut between two records shows only in the db being ahead
        expected.add("db-ahead-of-wal")
    assert expected & {*finding_codes(requorum.json("survey", one.data))}
    _check_plan(requorum, one, kind)
    assert before == (one.disks(), one.configs())


@pytest.mark.slow
@pytest.mark.etcd
@pytest.mark.parametrize("kind", ["truncated", "pipe"])
@pytest.mark.parametrize("place", ["db", "wal"])
def test_rebuild_with_a_bad_file(requorum: Requorum, one: Cluster, tmp_path: Path, place: str, kind: str) -> None:
    """The rebuild uses the remaining files. Without the end of the WAL, the loss is unproven."""
    FILE_DAMAGE[kind](getattr(one, place))
    before = one.disks(), one.configs()
    out = tmp_path / "out.db"
    requorum("rebuild", one.data, "-o", out, "--etcd-dir", one.etcd_dir, code=3 if place == "wal" else 0, seconds=30)
    assert out.exists()
    assert before == (one.disks(), one.configs())


@pytest.mark.parametrize("kind", ["truncated", "zeroes", "directory", "pipe", "symlink loop"])
def test_bad_snap_file_is_reported_and_skipped(requorum: Requorum, one: Cluster, kind: str) -> None:
    FILE_DAMAGE[kind](one.snap)
    before = one.disks()
    assert "wal-damaged" in finding_codes(requorum.json("survey", one.data))
    _check_plan(requorum, one, kind)
    assert before == one.disks()


def _check_plan(requorum: Requorum, one: Cluster, kind: str) -> None:
    """Assert that planning succeeds, except with a broken symlink, which may point to an unmounted disk."""
    if kind == "symlink loop":
        requorum.fails("layout-obstacle", "plan", "-i", one.inventory)
    else:
        requorum("plan", "-i", one.inventory, code=0, seconds=15)


@pytest.mark.parametrize("kind", ["truncated", "empty", "random", "directory", "pipe", "symlink loop"])
def test_bad_snapshot_is_reported_and_not_used(requorum: Requorum, one: Cluster, kind: str) -> None:
    FILE_DAMAGE[kind](one.saved)
    if kind in ("directory", "symlink loop"):
        assert str(one.saved) in requorum("survey", one.saved, code=2).err
    else:
        assert {"snapshot-unreadable", "snapshot-damaged"} & {*finding_codes(requorum.json("survey", one.saved))}
    given = ("plan", "-i", one.inventory, "--snapshot", one.saved)
    if kind == "symlink loop":
        assert str(one.saved) in requorum(*given, code=2).err
        return
    assert "cannot be used" in " ".join(requorum(*given, code=0, seconds=15).out.split())
    wreck.lose_disk(one.first)
    ended = requorum(*given, code=4 if kind == "truncated" else 6, seconds=15)  # 4: a salvage is offered
    assert str(one.saved) in ended.err, "the error does not explain why the snapshot is unusable"
    assert ended.hint


def test_missing_snapshot_is_a_usage_error(requorum: Requorum, one: Cluster, tmp_path: Path) -> None:
    gone = tmp_path / "mnday.db"
    for words in (
        ("survey", one.data),
        ("plan", "-i", one.inventory),
        ("rebuild", one.data, "-o", tmp_path / "out.db", "--etcd-dir", one.etcd_dir),
    ):
        assert str(gone) in requorum(*words, "--snapshot", gone, code=2).err


@pytest.mark.parametrize("kind", ["gone", "text", "pipe", "symlink loop", "empty folder"])
def test_invalid_data_dir_is_reported_and_not_rebuilt(
    requorum: Requorum, one: Cluster, tmp_path: Path, kind: str
) -> None:
    path = tmp_path / "dir"
    path.write_bytes(b"")
    if kind == "empty folder":
        _directory(path)
    else:
        FILE_DAMAGE[kind](path)
    out = tmp_path / "out.db"
    bad_name = kind in ("gone", "symlink loop", "empty folder")
    ended = requorum("survey", path, code=2 if bad_name else 0, seconds=15)
    assert str(path) in ended.err + ended.out
    requorum("rebuild", path, "-o", out, "--etcd-dir", one.etcd_dir, code=2 if bad_name else 6, seconds=15)
    assert not out.exists()


def test_rebuild_rejects_an_existing_output_or_a_missing_parent(
    requorum: Requorum, one: Cluster, tmp_path: Path
) -> None:
    before = one.disks()
    for target in (one.db, one.data, tmp_path / "no" / "folder" / "out.db"):
        ended = requorum("rebuild", one.data, "-o", target, "--etcd-dir", one.etcd_dir, code=2)
        assert str(target.parent) in ended.err
    assert one.disks() == before


def test_plan_save_does_not_overwrite_a_file(requorum: Requorum, one: Cluster) -> None:
    before = one.disks()
    requorum("plan", "-i", one.inventory, "--save", one.db, code=2)
    assert one.disks() == before


def test_rebuild_rejects_an_output_inside_a_data_dir(requorum: Requorum, one: Cluster) -> None:
    before = one.disks()
    requorum("rebuild", one.data, "-o", one.data / "member" / "out.db", "--etcd-dir", one.etcd_dir, code=2)
    assert one.disks() == before
