"""What a db claims of its compaction and its version, held against the others and the rest of it."""

import dataclasses
from typing import Literal

import pytest

from requorum.evidence.model import Comparison, DbEvidence, LogEvidence, MemberEvidence, MemberValue, WalAlignment
from requorum.verdict.cluster.db_checks import check_dbs

from .evidence import db, log, member, peers, sound, voters


def compacted(
    number: int, revision: int, *, at: int = 90, told: tuple[int, ...] = (), near: int = 26
) -> MemberEvidence:
    """A sound member whose db was compacted at a revision, and whose log says which of its entries from ``near`` on compact."""
    member = sound(number, at=at)
    assert isinstance(member.db, DbEvidence)
    assert isinstance(member.log, LogEvidence)
    return dataclasses.replace(
        member,
        db=dataclasses.replace(member.db, compact_revision=revision),
        log=dataclasses.replace(member.log, compactions=told, classified_above=near),
    )


@pytest.mark.parametrize(
    ("third", "named"),
    [
        (compacted(3, 60), False),
        (compacted(3, 61), True),
        (compacted(3, 3), True),
        (compacted(3, 85, at=95), True),
        (compacted(3, 85, at=95, told=(85,)), False),
        (compacted(3, 85, at=95, near=94), True),
        (compacted(3, 40, at=40), True),
        (compacted(3, 40, at=20), False),
        (compacted(3, 70, at=40), True),
    ],
)
def test_a_compaction_that_nothing_bears_out(third: MemberEvidence, named: bool) -> None:
    """Two others were compacted at 60: one that says otherwise is named, unless an entry in between may have done it."""
    claims = check_dbs([compacted(1, 60), compacted(2, 60), third])
    assert ("m3" in claims.unstartable) == named
    assert set(claims.unstartable) <= {"m3"}


@pytest.mark.parametrize(
    ("stored", "cluster", "fits"),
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
def test_a_storage_version_that_no_etcd_writes(stored: str, cluster: str, fits: bool) -> None:
    """etcd 3.6 and later do not start on it: a bit of it was flipped."""
    member = sound(1)
    assert isinstance(member.db, DbEvidence)
    member = dataclasses.replace(
        member, db=dataclasses.replace(member.db, storage_version=stored, cluster_version=cluster)
    )
    assert ("m1" not in check_dbs([member]).unstartable) == fits


@pytest.mark.parametrize(("of", "fits"), [((1, 2, 3), True), ((1, 7, 8), True), ((7, 8, 9), False)])
def test_a_restored_db_beside_the_log_of_another_restore(of: tuple[int, ...], fits: bool) -> None:
    """Both end at entry 3; the members that the db names are of the other one."""
    one = member(1, db(3, revision=900, of=peers(*of)), log(1, 3, sets=voters((3, (1, 2, 3)))))
    assert isinstance(one.db, DbEvidence)
    one = dataclasses.replace(one, db=dataclasses.replace(one.db, footing=WalAlignment(kind="start", index=3)))
    assert ("m1" not in check_dbs([one]).rejected) == fits


def test_what_a_removed_member_holds_too_is_not_lost() -> None:
    """A db that does not count holds what the log of a member wrote that is none any more: nothing is given up with it."""
    one = member(1, db(3, revision=900, of=peers(7, 8, 9)), log(1, 3, sets=voters((3, (1, 2, 3)))))
    same = Comparison.records(900, (MemberValue(member="m1", value="1f"), MemberValue(member="m4", value="1f")))
    assert check_dbs([one], [same]).redundant == frozenset()
    assert check_dbs([one], [same], ["m4"]).redundant == {"m1"}


@pytest.mark.parametrize("kind", ["records", "moved", "unclear"])
def test_a_restored_db_of_this_cluster_beside_its_old_log(kind: Literal["records", "moved", "unclear"]) -> None:
    """It names the members of the restore, and all that it holds was written by the log beside it: that is replayed onto it."""
    one = member(1, db(3, revision=202, of=peers(7, 8, 9)), log(1, 211))
    assert isinstance(one.db, DbEvidence)
    one = dataclasses.replace(one, db=dataclasses.replace(one.db, footing=WalAlignment(kind=kind, index=209)))
    claims = check_dbs([one])
    assert ("m1" in claims.rejected, "m1" in claims.unstartable) == (False, True)
