"""The table of rules: exactly one row for each combination of facts, and what the documents say of it."""

import itertools
import math
import re
import typing
from pathlib import Path

import pytest

from requorum.verdict import model
from requorum.verdict.codes import RuleCode
from requorum.verdict.rules import ANY, RULES, Facts, facts_of, rule_for

from . import scripts

DECISIONS = Path(__file__).resolve().parents[2] / "docs" / "decisions.md"
EXAMPLES = re.findall(r"```evidence\n(.*?)```", DECISIONS.read_text(), re.DOTALL)
CHOICES = {name: typing.get_args(kind) for name, kind in typing.get_type_hints(Facts).items()}


def values_of(rule, fact):
    """Return the values of a fact that a row accepts."""
    value = getattr(rule, fact)
    return set(CHOICES[fact] if value == ANY else value.split("|"))


def test_every_combination_of_facts_has_exactly_one_row() -> None:
    """No two rows overlap, and together they cover as many combinations as there are."""
    for one, other in itertools.combinations(RULES, 2):
        assert not all(values_of(one, fact) & values_of(other, fact) for fact in CHOICES), (one.code, other.code)
    covered = sum(math.prod(len(values_of(rule, fact)) for fact in CHOICES) for rule in RULES)
    assert covered == math.prod(map(len, CHOICES.values()))


@pytest.mark.parametrize("rule", RULES, ids=lambda rule: rule.code)
def test_the_facts_of_a_row_select_it(rule) -> None:
    for pick in (min, max):
        assert rule_for(Facts(**{fact: pick(values_of(rule, fact)) for fact in CHOICES})) is rule


def test_every_row_is_for_something() -> None:
    """A row names only values that its facts have, and no row can be left out."""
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


def test_what_may_lose_nothing_is_never_decided_against_a_doubt() -> None:
    """A start as is, a replacement and "healthy" are for facts without any contradiction."""
    for rule in RULES:
        if rule.outcome != model.UNDECIDED:
            assert rule.clusters == "one"
        if rule.outcome in (model.HEALTHY, model.REPLACE_MEMBERS):
            assert rule.conflict == "none"
        if rule.outcome in (model.START_AS_IS, model.REBUILD):
            assert (rule.alive, rule.data, rule.histories, rule.audit) == ("none", "same", "one|decided", "agrees")
        if rule.outcome == model.START_AS_IS:
            assert rule.start == "can"


def test_the_documents_have_the_same_table() -> None:
    """Each row's letter, outcome and reason stand in docs/decisions.md."""
    text = DECISIONS.read_text()
    for rule in RULES:
        assert f"| {rule.letter} | `{rule.code}` | {rule.outcome} | {rule.why} |" in text, rule.letter


@pytest.mark.parametrize("script", EXAMPLES, ids=range(1, len(EXAMPLES) + 1))
def test_the_examples_of_the_documents_hold(script: str) -> None:
    """Evidence and verdict side by side, as docs/decisions.md shows them."""
    scripts.play(script)


def test_there_are_examples_of_every_letter() -> None:
    """A rule that nobody can see at work is not understood. M and N are for two computations that differ: test_audit.py."""
    shown = {scripts.parse(script).rule for script in EXAMPLES}
    assert shown == {rule.letter for rule in RULES} - {"M", "N"}


def test_the_facts_of_a_row_rule_out_every_other() -> None:
    """What --explain prints leaves one letter."""
    for rule in RULES:
        others = [letter for _, letters in facts_of(rule.code) for letter in letters]
        assert sorted([*others, rule.letter]) == sorted({each.letter for each in RULES})
