"""Only evidence makes a member down, and only members that are down count toward a lost quorum."""

import itertools
from dataclasses import replace

import pytest

from requorum.survey.evidence.codes import UNKNOWN
from requorum.survey.evidence.member_state import state_of
from requorum.survey.evidence.model import Unknown
from requorum.verdict.checks import quorum
from requorum.verdict.decide import decide
from tests.helpers.clusters import action_for
from tests.helpers.evidence import alive, sound, survey


def member(number, state):
    live = {
        "serving": alive(number),
        "leaderless": alive(number, leader=0),
        "stopped": Unknown(code="not-running", unknown="stopped"),
        "silent": Unknown(code="no-answer", unknown="timed out"),
    }
    return replace(sound(number), live=live[state])


def test_only_two_reasons_show_that_a_member_is_down():
    states = {code: state_of(replace(sound(1), live=Unknown(code=code, unknown="why"))).state for code in UNKNOWN}
    assert {code for code in states if states[code] != "not examined"} == {"not-running", "not-ready"}


@pytest.mark.parametrize(
    "states",
    [*itertools.combinations_with_replacement(("serving", "leaderless", "stopped", "silent"), 3)],
    ids="-".join,
)
def test_quorum_is_lost_only_if_most_members_are_down(states):
    surveyed = survey(*(member(number, state) for number, state in enumerate(states, 1)))
    verdict = decide(surveyed)
    codes = {finding.code for finding in quorum.quorum_findings(surveyed, verdict, "")}
    lost = sum(state in ("leaderless", "stopped") for state in states) >= 2
    assert ("quorum-lost" in codes) == lost
    assert (action_for(surveyed).command.args[:1] == ("recover",)) == (lost and "serving" not in states)
    assert all(states[int(name[1]) - 1] == "stopped" for name in verdict.startable)
