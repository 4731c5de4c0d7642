"""Dating backups, and grouping them into timelines."""

from dataclasses import replace
from random import Random

import pytest

from requorum.survey.evidence import backup_order
from tests.helpers.backups import backup
from tests.helpers.evidence import GONE, peers

COPIED = "2025-12-20 10:00:00"


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ("/b/snapshot.db", COPIED),
        ("etcd-2025-11-03.db", "2025-11-03 00:00:00"),
        ("/b/etcd-20251103T0405.db.gz", "2025-11-03 04:05:00"),
        ("/b/etcd-2025-11-03_04:05:06/snapshot.db", "2025-11-03 04:05:06"),
        ("/2025-01-01/2025-11-03.db", "2025-11-03 00:00:00"),
        ("/b/etcd-snapshot-node1-1700000000.zip", "2023-11-14 22:13:20"),
        ("/2025-01-01/b/snapshot.db", COPIED),
        ("/b/2025-12-19.db", COPIED),  # the name may be in another time zone
        ("/b/20251103-040506-a1b2/rolled-back.db", COPIED),
        ("/b/2026-06-01.db", COPIED),
        ("/b/2025-13-45.db", COPIED),
        ("/b/0000000020251103.snap.db", COPIED),
    ],
)
def test_date_in_a_name_counts_only_if_it_is_clearly_before_the_file_time(path, expected):
    assert str(backup_order.taken_at(path, f"{COPIED} UTC")) == f"{expected}+00:00"


def test_any_name_gives_a_comparable_date_or_none():
    rng = Random(0)
    for _ in range(2000):
        name = "".join(rng.choices(["2025", "02", "30", "99", "00", "-", "/", "T", "-2999999999", "\u0663"], k=6))
        date = backup_order.taken_at(name, "")
        assert date is None or date.tzinfo


def dated(modified, *, found=False):
    return replace(backup(1), found=found, db=replace(backup(1).db, modified=modified))


def test_close_dates_order_only_the_files_that_the_survey_found():
    assert not backup_order.is_newer(dated("2025-12-20 10:59:59", found=True), dated(COPIED))
    assert backup_order.is_newer(dated("2025-12-20 11:00:00"), dated(COPIED))
    found = dated("2025-12-20 10:00:01", found=True), dated(COPIED, found=True)
    assert backup_order.is_newer(*(replace(snapshot, host="h1") for snapshot in found))
    assert not backup_order.is_newer(*found), "files on this machine may be copies"
    assert not backup_order.is_newer(dated(COPIED), dated(""))


def test_only_a_growing_lead_of_the_revision_shows_a_restore():
    original, restored = backup(300, revision=200).db, backup(30, revision=75).db
    assert backup_order.was_restored_since(restored, original)
    assert not backup_order.was_restored_since(original, restored)
    assert not backup_order.was_restored_since(backup(40, revision=85).db, restored)
    assert not backup_order.was_restored_since(backup(40, revision=41).db, original)


def test_only_sound_snapshots_are_ordered():
    snapshots = [backup(10), backup(30, faults=1), replace(backup(40), db=GONE), backup(20)]
    assert backup_order.by_revision(snapshots) == [backup(20), backup(10)]


def test_records_that_differ_split_the_timelines_at_their_fork():
    high, other, common = backup(300), backup(80), backup(50)
    timelines = backup_order.group([high, other, common], lambda lower, _: (50, lower is other))
    assert [(timeline.snapshots, timeline.shared_revision) for timeline in timelines] == [
        ((high.name, common.name), 50),
        ((other.name,), 50),
    ]


@pytest.mark.parametrize(
    ("lower", "timelines"),
    [
        (backup(80), 1),
        (backup(81, revision=80), 1),  # the index was saved one entry early
        (backup(90, revision=80), 2),
        (backup(80, term=3), 2),
        (backup(80, of=peers(7, 8, 9)), 2),
        (backup(80, day=9), 2),
    ],
)
def test_compacted_snapshots_share_a_timeline_only_if_their_headers_and_dates_allow_it(lower, timelines):
    assert len(backup_order.group([backup(300, day=5), lower], lambda *_: (1, False))) == timelines
