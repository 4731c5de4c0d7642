"""The choice among many backups, on variations of a real member's header."""

from dataclasses import replace

import pytest

from requorum.hosts.location import Location
from requorum.survey import gather
from requorum.survey.evidence.model import Peer, SnapshotEvidence, TermRange, Unknown
from requorum.survey.snapshots import shortlist
from requorum.survey.snapshots.candidates import Candidate
from requorum.survey.snapshots.disks import Disks


@pytest.fixture
def member(disks):
    return gather.survey_dirs([disks / "m1/data"], in_full=False).members[0]


def backup(member, day, position, **fields):
    header = replace(member.db, revision=position, consistent_index=position, term=2, **fields)
    return Candidate(location=Location("", str(day)), taken=day, header=header)


def days_read(member, listed, spans=(), damaged=(), release=lambda _: None, spares=0):
    """Return the days of the backups that are read, given the ranges of entries in the WAL."""
    days = []

    def read(batch):
        days.extend(item.taken for item in batch)
        dbs = [Unknown(unknown="damaged") if item.taken in damaged else item.header or member.db for item in batch]
        return [SnapshotEvidence(path="", host="", db=db) for db in dbs]

    wal = replace(member.known_log, runs=tuple(TermRange(first=first, last=last, term=2) for first, last in spans))
    shortlist.read_best(listed, Disks.of([replace(member, log=wal)]), read, release, spares=spares)
    return sorted(days)


def test_only_the_newest_of_each_timeline_is_read(member):
    positions = [*range(10, 400), *range(20, 100), *range(30, 60)]
    assert days_read(member, [backup(member, *pair) for pair in enumerate(positions)]) == [389, 469, 499]


def test_the_newest_backup_before_a_gap_is_read(member):
    listed = [backup(member, day, 10 * day) for day in range(1, 50)]
    assert days_read(member, listed, spans=[(100, 205), (300, 355)]) == [20, 35, 49]


def test_the_search_passes_damaged_backups_and_other_clusters(member):
    listed = [backup(member, day, 10 * day) for day in range(1, 50)]
    listed.append(backup(member, 50, 900, peers=(Peer(id=1, name="other", peer_urls=("http://127.0.0.1:1",)),)))
    assert days_read(member, listed, damaged=range(21, 50)) == [*range(20, 50)]


def test_spares_follow_the_newest_usable_backup(member):
    listed = [backup(member, day, 10 * day) for day in range(1, 10)]
    assert days_read(member, listed, damaged=[9], spares=2) == [6, 7, 8, 9]


def test_rejected_backups_are_released(member):
    listed, released = [backup(member, day, 10 * day) for day in range(1, 11)], []
    days_read(member, listed, damaged=range(2, 11), release=released.append)
    assert released == [listed[1].location]


def test_packed_backups_are_opened_by_date(member):
    assert days_read(member, [replace(backup(member, day, 5), header=None) for day in range(50)]) == [47, 48, 49]
