"""Messages about a db that does not match its WAL name the member and do not repeat their subject."""

from requorum.verdict.decide import decide
from tests.property.lives.evidence import survey_of
from tests.property.lives.scenarios import generate_scenario


def test_the_summary_and_the_loss_start_with_the_member_and_the_reason():
    verdict = decide(survey_of(generate_scenario(131)))
    source = next(source for source in verdict.sources if source.loss.unknown_code == "db-altered")
    expected = f"{source.member}: {source.loss.unproven}"
    assert source.loss.why == (expected,)
    assert verdict.summary.startswith(f"{expected}; this db reaches revision {source.revision}, but")
