"""A hole near the end of the highest log: what lies behind it is a loss only where somebody can have been told that it was
written."""

import pytest

from requorum.evidence.model import MemberEvidence, Unknown
from requorum.verdict import model
from requorum.verdict.decide import decide
from requorum.verdict.loss.quorum_proof import start_loss

from .evidence import db, finding_codes, log, member, survey

GONE = Unknown(unknown="gone")


def torn(hole: int = 103, last: int = 106, commit: int = 99) -> MemberEvidence:
    """A leader's disk that was cut off from power within a write of several entries."""
    return member(1, db(90), log(1, last, hole=hole, commit=commit))


def follower(number: int, last: int = 100, commit: int = 99) -> MemberEvidence:
    """One that never got them."""
    return member(number, db(90), log(number, last, commit=commit))


def test_nobody_else_has_what_was_torn() -> None:
    """The others start without it, and lose nothing."""
    verdict = decide(survey(torn(), follower(2), follower(3)))
    assert (verdict.kind, verdict.start and verdict.start.members) == (model.START_AS_IS, ("m2", "m3"))
    assert start_loss(verdict.basis).proven_none
    assert "torn-tail" in finding_codes(verdict, "m1")


def test_what_another_log_lost_as_well() -> None:
    """One ends before it in what looks like a torn write, in the other it cannot be read: two may have had it."""
    members = (follower(1), torn(hole=101, last=101), member(3, db(90), log(3, 100, end="torn", commit=99)))
    verdict = decide(survey(*members))
    assert verdict.kind == model.REBUILD
    assert verdict.source.loss.at_most == 1


def test_what_two_logs_hold_and_neither_can_tell() -> None:
    """A bit is wrong in the last entry of both: a majority had it, and somebody was told."""
    members = (torn(hole=101, last=101), member(2, db(90), log(2, 101, hole=101, commit=99)), follower(3))
    verdict = decide(survey(*members))
    assert "torn-tail" not in finding_codes(verdict)
    assert verdict.kind == model.REBUILD
    assert verdict.source.loss.at_most == 1


@pytest.mark.parametrize(
    "members",
    [
        (torn(), follower(2), member(3, db(80), GONE)),  # the third may have had it
        (torn(commit=104), follower(2), follower(3)),  # a majority had it
        (torn(), follower(2), follower(3, commit=105)),  # the same, by another's word
        (torn(), follower(2), member(3, db(90), log(3, 100, end="broken", commit=99))),  # that one's end is not read
        (torn(), follower(2), member(3, db(90), log(3, 100, end="torn", commit=99))),  # that one may have held it, too
        (torn(hole=99), follower(2), follower(3)),  # the hole lies in what all have, and whole entries behind it
    ],
)
def test_somebody_may_have_been_told(members: tuple[MemberEvidence, ...]) -> None:
    """Then it counts as before."""
    verdict = decide(survey(*members))
    assert verdict.kind != model.START_AS_IS
    assert "torn-tail" not in finding_codes(verdict)


def test_a_whole_end_is_kept() -> None:
    """What only the leader has, whole, may come back."""
    verdict = decide(survey(member(1, db(90), log(1, 106, commit=99)), follower(2), follower(3)))
    assert verdict.start is not None
    assert "m1" in verdict.start.members
