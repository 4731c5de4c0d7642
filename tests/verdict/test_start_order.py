"""No election may succeed without the newest writes, even if the members disagree on the voters."""

from requorum.verdict.decide import decide
from tests.helpers.evidence import db, log, member, survey, voters

SETS = voters((0, (1, 2, 3, 4)), (95, (1, 2, 3)))


def decide_for(*wals):
    members = [
        member(number, db(80), log(number, last, commit=commit, sets=SETS if last >= 95 else SETS[:1]))
        for number, (last, commit) in enumerate(wals, 1)
    ]
    return decide(survey(*members))


def test_member_with_outdated_voters_starts_later():
    assert decide_for((100, 99), (99, 98), (90, 90)).start.first == ("m1", "m2")


def test_rebuild_if_the_newest_member_could_be_outvoted():
    verdict = decide_for((100, 94), (99, 94), (99, 94))
    assert (verdict.no_start_code, verdict.source.revision) == ("election-unsafe", 100)
