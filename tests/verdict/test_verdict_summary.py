"""A verdict's summary never claims more than the verdict does."""

from dataclasses import replace

import pytest

from requorum.verdict.decide import decide
from requorum.verdict.explain.summary import format_ago, summarize
from requorum.verdict.rules import rule_reason
from tests.helpers.evidence import THREE, alive, db, log, lost, member, sound, survey

STARTABLE = survey(sound(1), sound(2), lost(3))
ALL_RUNNING = survey(*(replace(sound(n), live=alive(n)) for n in THREE))
ONE_RUNNING = survey(replace(sound(1), live=alive(1)), sound(2), sound(3))


@pytest.mark.parametrize(
    ("evidence", "confidence", "has_loss"),
    [
        (STARTABLE, "proven", True),
        (replace(STARTABLE, verified=False), "probable", True),
        (survey(*(member(n, db(90), log(n, 100, hole=50)) for n in THREE)), "proven", True),
        (survey(sound(1), lost(2), lost(3)), "unproven", True),
        (ONE_RUNNING, "undecided", True),
        (survey(lost(1)), "seen", True),
        (ALL_RUNNING, "seen", False),
        (replace(ALL_RUNNING, verified=False), "probable", False),
    ],
)
def test_confidence_matches_the_evidence(evidence, confidence, has_loss):
    summary = summarize(evidence, decide(evidence))
    assert (summary.confidence, bool(summary.loss)) == (confidence, has_loss)


def test_choosing_a_source_does_not_prove_an_undecided_verdict():
    verdict = decide(ONE_RUNNING)
    assert verdict.source.loss.proven_none
    summary = summarize(ONE_RUNNING, verdict, verdict.source)
    assert (summary.confidence, summary.reason) == ("undecided", rule_reason("leader-without-quorum"))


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
def test_file_age_is_formatted_only_for_past_times(then, expected):
    assert format_ago(then, "2026-01-10T00:00:00+00:00") == expected
