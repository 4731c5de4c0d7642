"""Surveys with inconsistent values, which can come from a faulty host or an edited file."""

from dataclasses import replace

import pytest

from requorum.etcd import versions
from requorum.plans.recover import make_plan
from requorum.survey.evidence.model import MergedWal, SnapshotTimeline, WalSlice
from requorum.verdict import model
from requorum.verdict.decide import decide
from tests.helpers.backups import restored_shelf, wal_copy_ahead, wals_and_backup
from tests.helpers.evidence import GONE, TOOLS, db, log, member, sound, survey

UNREADABLE_VERSIONS = ["unknown", "3.x.1", "3..5"]


def damaged(number):
    return member(number, db(90), log(number, 100, hole=50))


def read_only(disk):
    return replace(disk, place=replace(disk.place, read_only=True, obstacle=""))


def test_merged_wal_that_names_an_unknown_member_does_not_change_the_verdict():
    intact = survey(sound(1), sound(2), sound(3))
    piece = WalSlice(member="m9", first=91, last=100, why="same term")
    merged = MergedWal(follows="m1", base="m1", pieces=(piece,), tail=sound(1).tail)
    verdict = decide(replace(intact, merged=(merged,)))
    assert verdict.kind == model.START_AS_IS
    assert verdict.start == decide(intact).start


@pytest.mark.parametrize("version", UNREADABLE_VERSIONS)
def test_unreadable_version_promises_no_revision_bump(version):
    assert not versions.can_bump(version)


@pytest.mark.parametrize("version", UNREADABLE_VERSIONS)
def test_rebuild_is_planned_despite_an_unreadable_version(version):
    surveyed = survey(*(replace(damaged(n), tools=replace(TOOLS, version=version)) for n in (1, 2, 3)))
    assert make_plan(surveyed, decide(surveyed), run="r1", bin_dir="/opt").kind == "rebuild"


def test_read_only_member_without_a_stated_obstacle_is_not_started():
    verdict = decide(survey(sound(1), sound(2), read_only(sound(3))))
    assert verdict.start.members == ("m1", "m2")
    assert [left.member for left in verdict.start.left_behind] == ["m3"]


@pytest.mark.parametrize(
    "intact", [wals_and_backup(), wals_and_backup("unconfirmed"), wal_copy_ahead(), restored_shelf(day=1)]
)
def test_comparisons_that_name_missing_files_give_no_replay_without_its_base(intact):
    changes = [{name: getattr(intact, name)[1:]} for name in ("members", "snapshots", "fits", "wal_copies")]
    changes += [
        {"snapshots": tuple(replace(snapshot, db=GONE) for snapshot in intact.snapshots)},
        {"members": tuple(replace(disk, db=GONE) for disk in intact.members)},
        {"snapshot_timelines": (*intact.snapshot_timelines, SnapshotTimeline(snapshots=()))},
        {"merged": tuple(replace(merged, base="m1") for merged in intact.merged)},
        {"merged": tuple(replace(merged, pieces=()) for merged in intact.merged)},
    ]
    for change in changes:
        assert all(source.db or not source.from_index for source in decide(replace(intact, **change)).sources)
