"""Check the rule table, and the tables and examples that document the verdict."""

import itertools
import math
import re
import typing

import pytest

from requorum.verdict import model
from requorum.verdict.codes import DOUBTS, RuleCode
from requorum.verdict.rules import ANY, RULES, Facts, describe_facts, rule_for
from tests.helpers import scripts
from tests.helpers.verdict_examples import EXAMPLES, ROOT, VERDICT_PAGE

CHOICES = {name: typing.get_args(kind) for name, kind in typing.get_type_hints(Facts).items()}


def values_of(rule, fact):
    """Return the values of a fact that a row accepts."""
    value = getattr(rule, fact)
    return set(CHOICES[fact] if value == ANY else value.split("|"))


def test_every_combination_of_facts_has_exactly_one_row() -> None:
    """No two rows overlap, and together they cover as many combinations as there are."""
    for rule, other in itertools.combinations(RULES, 2):
        assert not all(values_of(rule, fact) & values_of(other, fact) for fact in CHOICES), (rule.code, other.code)
    covered = sum(math.prod(len(values_of(rule, fact)) for fact in CHOICES) for rule in RULES)
    assert covered == math.prod(map(len, CHOICES.values()))


@pytest.mark.parametrize("rule", RULES, ids=lambda rule: rule.code)
def test_the_facts_of_a_row_select_it(rule) -> None:
    for pick in (min, max):
        assert rule_for(Facts(**{fact: pick(values_of(rule, fact)) for fact in CHOICES})) is rule


def test_rows_use_valid_facts_and_cover_every_rule_code() -> None:
    for rule in RULES:
        for name, known in CHOICES.items():
            fact = getattr(rule, name)
            assert fact == ANY or set(fact.split("|")) <= set(known), (rule.letter, name)
    assert ["", *(rule.code for rule in RULES)] == list(typing.get_args(RuleCode))


def test_the_released_letters_keep_their_outcomes() -> None:
    """Programs read ``rule`` from the JSON."""
    decided = {
        "D": model.HEALTHY,
        "E": model.REPLACE_MEMBERS,
        "I": model.START_AS_IS,
        "J": model.REBUILD,
        "K": model.NOTHING,
    }
    released = {(letter, decided.get(letter, model.UNDECIDED)) for letter in "ABCDEFGHIJKLMN"}
    assert {(rule.letter, rule.outcome) for rule in RULES} == released


def test_decided_verdicts_require_uncontradicted_facts() -> None:
    for rule in RULES:
        if rule.outcome != model.UNDECIDED:
            assert rule.clusters == "one"
        if rule.outcome in (model.HEALTHY, model.REPLACE_MEMBERS):
            assert rule.conflict == "none"
        if rule.outcome in (model.START_AS_IS, model.REBUILD):
            assert (rule.alive, rule.data, rule.histories, rule.audit) == ("none", "same", "one|decided", "agrees")
        if rule.outcome == model.START_AS_IS:
            assert rule.start == "can"


def test_design_page_lists_every_rule_with_its_letter_and_outcome() -> None:
    rows = re.findall(r"(?m)^\| ([A-Z]) \| (.+) \| .+ \| (.+) \|$", VERDICT_PAGE)
    documented = [(letter, outcome, code.strip("`")) for letter, outcome, codes in rows for code in codes.split(", ")]
    assert documented == [(rule.letter, rule.outcome, rule.code) for rule in RULES]


def test_loss_page_lists_every_condition_that_voids_the_proof() -> None:
    cells = re.findall(r"(?m)\| (`[^|]+`) \|$", (ROOT / "docs/design/loss.md").read_text())
    assert {code.strip("`") for cell in cells for code in cell.split(", ")} == set(DOUBTS)


@pytest.mark.parametrize("script", EXAMPLES, ids=range(1, len(EXAMPLES) + 1))
def test_example_gets_its_expected_verdict(script: str) -> None:
    scripts.assert_verdict(script)


def test_there_are_examples_of_every_letter() -> None:
    """M and N need the two loss computations to disagree, so the cross-check's own tests cover them."""
    shown = {scripts.parse(script).rule for script in EXAMPLES}
    assert shown == {rule.letter for rule in RULES} - {"M", "N"}


def test_the_facts_of_a_row_rule_out_every_other() -> None:
    """The facts that --explain prints eliminate all letters but one."""
    for rule in RULES:
        others = [letter for _, letters in describe_facts(rule.code) for letter in letters]
        assert sorted([*others, rule.letter]) == sorted({other.letter for other in RULES})
