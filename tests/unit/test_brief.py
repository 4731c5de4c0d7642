"""The short form of a verdict never promises more than the verdict."""

from dataclasses import replace

import pytest

from requorum.verdict.decide import decide
from requorum.verdict.explain.summary import format_ago, summarize
from requorum.verdict.rules import rule_reason

from .evidence import THREE, alive, db, log, lost, member, sound, survey

STARTS = survey(sound(1), sound(2), lost(3))
RUNS = survey(*(replace(sound(n), live=alive(n)) for n in THREE))
ONE_RUNS = survey(replace(sound(1), live=alive(1)), sound(2), sound(3))


@pytest.mark.parametrize(
    ("evidence", "sure", "has_loss"),
    [
        (STARTS, "proven", True),
        (replace(STARTS, verified=False), "probable", True),
        (survey(*(member(n, db(90), log(n, 100, hole=50)) for n in THREE)), "proven", True),
        (survey(sound(1), lost(2), lost(3)), "unproven", True),
        (ONE_RUNS, "undecided", True),
        (survey(lost(1)), "seen", True),
        (RUNS, "seen", False),
        (replace(RUNS, verified=False), "probable", False),
    ],
)
def test_how_sure_it_is(evidence, sure, has_loss):
    short = summarize(evidence, decide(evidence))
    assert (short.confidence, bool(short.loss)) == (sure, has_loss)


def test_choosing_a_source_does_not_prove_an_undecided_verdict():
    verdict = decide(ONE_RUNS)
    assert verdict.source.loss.proven_none
    short = summarize(ONE_RUNS, verdict, verdict.source)
    assert (short.confidence, short.reason) == ("undecided", rule_reason("leader-without-quorum"))


@pytest.mark.parametrize(
    ("then", "expected"),
    [
        ("2026-01-09 23:59:00 UTC", "60 s ago"),
        ("2026-01-09 21:00:00 UTC", "3 h ago"),
        ("2026-01-01 00:00:00 UTC", "9 days ago"),
        ("2026-01-10 01:00:00 UTC", ""),
        ("never", ""),
    ],
)
def test_the_age_of_a_file(then, expected):
    assert format_ago(then, "2026-01-10T00:00:00+00:00") == expected
