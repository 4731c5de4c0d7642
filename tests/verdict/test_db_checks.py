"""Consistency checks of a db's compaction revision, storage version and member list."""

import dataclasses
from typing import Literal

import pytest

from requorum.survey.evidence.model import (
    Comparison,
    DbEvidence,
    LogEvidence,
    MemberEvidence,
    MemberValue,
    MergedWal,
    WalAlignment,
)
from requorum.verdict.cluster.db_checks import check_dbs
from tests.helpers.evidence import GONE, db, log, member, peers, replay_result, sound, voters


def compacted(
    number: int, revision: int, *, at: int = 90, compactions: tuple[int, ...] = (), near: int = 26
) -> MemberEvidence:
    """Return an intact member compacted at ``revision``, whose WAL has ``compactions`` after entry ``near``."""
    member = sound(number, at=at)
    assert isinstance(member.db, DbEvidence)
    assert isinstance(member.log, LogEvidence)
    return dataclasses.replace(
        member,
        db=dataclasses.replace(member.db, compact_revision=revision),
        log=dataclasses.replace(member.log, compactions=compactions, classified_above=near),
    )


@pytest.mark.parametrize(
    ("third", "unstartable"),
    [
        (compacted(3, 60), False),
        (compacted(3, 61), True),
        (compacted(3, 3), True),
        (compacted(3, 85, at=95), True),
        (compacted(3, 85, at=95, compactions=(85,)), False),
        (compacted(3, 85, at=95, near=94), True),
        (compacted(3, 40, at=40), True),
        (compacted(3, 40, at=20), False),
        (compacted(3, 70, at=40), True),
    ],
)
def test_unexplained_compaction_revision_prevents_a_start(third: MemberEvidence, unstartable: bool) -> None:
    """The other dbs were compacted at 60. A different revision is accepted only if a WAL entry could explain it."""
    checks = check_dbs([compacted(1, 60), compacted(2, 60), third])
    assert ("m3" in checks.unstartable) == unstartable
    assert set(checks.unstartable) <= {"m3"}


@pytest.mark.parametrize(
    ("stored", "cluster", "accepted"),
    [
        ("", "3.5.0", True),
        ("3.6.0", "3.6.0", True),
        ("3.6.0", "3.7.0", True),
        ("3.7.0", "3.7.0", True),
        ("3.7.0", "", True),
        ("1.7.0", "3.7.0", False),
        ("3.5.0", "3.7.0", False),
        ("3.9.0", "3.7.0", False),
        ("3\x177.0", "3.7.0", False),
    ],
)
def test_invalid_storage_version_prevents_a_start(stored: str, cluster: str, accepted: bool) -> None:
    """A bit flip can produce such a version, and etcd 3.6 and later do not start with it."""
    member = sound(1)
    assert isinstance(member.db, DbEvidence)
    member = dataclasses.replace(
        member, db=dataclasses.replace(member.db, storage_version=stored, cluster_version=cluster)
    )
    assert ("m1" not in check_dbs([member]).unstartable) == accepted


@pytest.mark.parametrize(("of", "accepted"), [((1, 2, 3), True), ((1, 7, 8), True), ((7, 8, 9), False)])
def test_db_and_wal_from_different_restores_are_rejected(of: tuple[int, ...], accepted: bool) -> None:
    """Both end at entry 3, so only their member lists differ."""
    disk = member(1, db(3, revision=900, of=peers(*of)), log(1, 3, sets=voters((3, (1, 2, 3)))))
    assert isinstance(disk.db, DbEvidence)
    disk = dataclasses.replace(disk, db=dataclasses.replace(disk.db, footing=WalAlignment(kind="start", index=3)))
    assert ("m1" not in check_dbs([disk]).rejected) == accepted


def test_rejected_db_is_redundant_if_a_removed_member_has_the_same_data() -> None:
    disk = member(1, db(3, revision=900, of=peers(7, 8, 9)), log(1, 3, sets=voters((3, (1, 2, 3)))))
    same = Comparison.records(900, (MemberValue(member="m1", value="1f"), MemberValue(member="m4", value="1f")))
    assert check_dbs([disk], [same]).redundant == frozenset()
    assert check_dbs([disk], [same], ["m4"]).redundant == {"m1"}


@pytest.mark.parametrize("kind", ["records", "moved", "unclear"])
def test_restored_db_with_its_old_wal_is_usable_but_cannot_start(kind: Literal["records", "moved", "unclear"]) -> None:
    """The db lists the restored members, but the old WAL wrote all of its data and can be replayed onto it."""
    disk = member(1, db(3, revision=202, of=peers(7, 8, 9)), log(1, 211))
    assert isinstance(disk.db, DbEvidence)
    disk = dataclasses.replace(disk, db=dataclasses.replace(disk.db, footing=WalAlignment(kind=kind, index=209)))
    checks = check_dbs([disk])
    assert ("m1" in checks.rejected, "m1" in checks.unstartable) == (False, True)


def test_index_past_every_wal_is_refuted_by_a_merged_wal():
    """The member with the longest WAL has no db, and the member with a sound db lags."""
    members = [
        sound(1, 60, at=50),
        member(2, db(90 + (1 << 61), revision=90), log(2, 95)),
        member(3, GONE, log(3, 100)),
    ]
    merged = MergedWal(follows="m3", base="m1", pieces=(), tail=replay_result(members[0].db, members[2].known_log))
    assert (check_dbs(members).rejected.keys(), check_dbs(members, merged=[merged]).rejected.keys()) == (set(), {"m2"})
