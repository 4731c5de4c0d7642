"""Which entries of another member's WAL a db is known to have applied."""

import dataclasses

import pytest

from requorum.survey.evidence.model import DbEvidence, Fork, LogEvidence, MemberEvidence
from requorum.survey.evidence.timelines import shared_applied_index
from tests.helpers.evidence import db, log, lost, member


def shared_index(
    owner: MemberEvidence, other: MemberEvidence, *, one_cluster: bool = True, forks: tuple[Fork, ...] = ()
) -> int:
    assert isinstance(owner.db, DbEvidence)
    assert isinstance(other.log, LogEvidence)
    return shared_applied_index(owner, owner.db, other, other.log, one_cluster, forks)


def test_uncommitted_entries_of_a_deposed_leader_count_only_if_both_wals_match() -> None:
    own = member(1, db(100), log(1, 100, terms=[(1, 2), (61, 3)], hole=55))
    deposed = member(2, lost(2).db, log(2, 60, terms=[(1, 2)], commit=50))
    assert shared_index(own, deposed) == 60  # m1's WAL also has entry 60
    shorter = dataclasses.replace(own, log=log(1, 100, first=61, terms=[(61, 3)]))
    assert shared_index(shorter, deposed) == 50


@pytest.mark.parametrize(
    ("term", "index", "one_cluster", "expected"),
    [(2, 80, True, 80), (3, 80, True, 50), (2, 200, True, 50), (2, 80, False, 0)],
)
def test_db_without_a_wal_is_matched_by_term_or_commit_index(
    term: int, index: int, one_cluster: bool, expected: int
) -> None:
    alone = member(1, dataclasses.replace(db(index), term=term), lost(1).log)
    other = member(2, lost(2).db, log(2, 100, terms=[(1, 2)], commit=50))
    assert shared_index(alone, other, one_cluster=one_cluster) == expected


def test_diverged_timelines_share_no_entries() -> None:
    own, other = member(1, db(90), log(1, 100)), member(2, db(90), log(2, 100))
    assert shared_index(own, other) == 100
    assert shared_index(own, other, forks=(Fork(index=40, term=2, groups=(("m1",), ("m2",))),)) == 0
