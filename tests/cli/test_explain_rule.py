"""The rule that ``--explain`` names can be looked up in ``requorum help verdicts``."""

from requorum.cli import help_topics
from requorum.cli.render.verdict import print_verdict
from requorum.verdict.decide import decide
from tests.property.lives.evidence import survey_of
from tests.property.lives.history import generate_cluster


def test_rule_is_identified_by_letter_and_code(capsys):
    survey = survey_of(generate_cluster(0, plain=True))
    verdict = decide(survey)

    print_verdict(survey, verdict, explain=True)

    assert f"rule {verdict.rule} ({verdict.rule_code}): " in capsys.readouterr().out
    assert f"{verdict.rule}  ({verdict.rule_code}) " in help_topics.text("verdicts")
