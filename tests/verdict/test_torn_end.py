"""Entries after a gap near the end of the most up-to-date WAL count as lost only if they may have been acknowledged."""

import pytest

from requorum.survey.evidence.model import MemberEvidence, Unknown
from requorum.verdict import model
from requorum.verdict.decide import decide
from requorum.verdict.loss.quorum_proof import start_loss
from tests.helpers.evidence import db, finding_codes, log, member, survey

GONE = Unknown(unknown="gone")


def torn(hole: int = 103, last: int = 106, commit: int = 99) -> MemberEvidence:
    """Return a leader that lost power while writing several entries."""
    return member(1, db(90), log(1, last, hole=hole, commit=commit))


def follower(number: int, last: int = 100, commit: int = 99) -> MemberEvidence:
    """Return a follower that never received the torn entries."""
    return member(number, db(90), log(number, last, commit=commit))


def test_torn_entries_that_were_never_replicated_are_not_a_loss() -> None:
    verdict = decide(survey(torn(), follower(2), follower(3)))
    assert (verdict.kind, verdict.start and verdict.start.members) == (model.START_AS_IS, ("m2", "m3"))
    assert start_loss(verdict.basis).proven_none
    assert "torn-tail" in finding_codes(verdict, "m1")


def test_unreadable_entry_counts_if_another_wal_is_torn_before_it() -> None:
    """Two of the three members may have had the entry."""
    members = (follower(1), torn(hole=101, last=101), member(3, db(90), log(3, 100, end="torn", commit=99)))
    verdict = decide(survey(*members))
    assert verdict.kind == model.REBUILD
    assert verdict.source.loss.at_most == 1


def test_entry_that_is_damaged_on_a_majority_counts_as_lost() -> None:
    members = (torn(hole=101, last=101), member(2, db(90), log(2, 101, hole=101, commit=99)), follower(3))
    verdict = decide(survey(*members))
    assert "torn-tail" not in finding_codes(verdict)
    assert verdict.kind == model.REBUILD
    assert verdict.source.loss.at_most == 1


@pytest.mark.parametrize(
    "members",
    [
        (torn(), follower(2), member(3, db(80), GONE)),  # m3 may have had the entry
        (torn(commit=104), follower(2), follower(3)),  # the leader records the entry as committed
        (torn(), follower(2), follower(3, commit=105)),  # a follower records the entry as committed
        # the end of m3's WAL is unreadable
        (torn(), follower(2), member(3, db(90), log(3, 100, end="broken", commit=99))),
        (torn(), follower(2), member(3, db(90), log(3, 100, end="torn", commit=99))),  # m3 may have had the entry too
        (torn(hole=99), follower(2), follower(3)),  # the gap is in entries that all members have
    ],
)
def test_possibly_acknowledged_entries_prevent_a_start_as_is(members: tuple[MemberEvidence, ...]) -> None:
    verdict = decide(survey(*members))
    assert verdict.kind != model.START_AS_IS
    assert "torn-tail" not in finding_codes(verdict)


def test_intact_entries_that_only_the_leader_has_are_kept() -> None:
    verdict = decide(survey(member(1, db(90), log(1, 106, commit=99)), follower(2), follower(3)))
    assert verdict.start is not None
    assert "m1" in verdict.start.members
