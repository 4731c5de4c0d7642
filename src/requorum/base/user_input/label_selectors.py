"""Match labels with kubectl's selector syntax."""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from requorum.base.errors import UsageError

LABEL_KEY = re.compile(r"\w[\w./-]*")
_KEY = rf"(?P<key>{LABEL_KEY.pattern})"
_FORMS = (
    re.compile(rf"(?P<negated>!)?\s*{_KEY}"),
    re.compile(rf"{_KEY}\s*(?:==?|(?P<negated>!=))(?P<values>[^=!(),]*)"),
    re.compile(rf"{_KEY}\s+(?P<negated>not)?in\s*\((?!\s*\))(?P<values>[^=!()]+)\)"),
)
_COMMA_OUTSIDE_PARENTHESES = re.compile(r",(?![^()]*+\))")


@dataclass(frozen=True, slots=True)
class Requirement:
    """A condition on one label. Without ``values``, the label only has to exist."""

    key: str
    values: tuple[str, ...]
    negated: bool

    def matches(self, labels: Mapping[str, str]) -> bool:
        """Return whether labels meet the condition."""
        return (self.key in labels and (not self.values or labels[self.key] in self.values)) != self.negated


def parse(selectors: Iterable[str]) -> list[Requirement]:
    """Return the conditions of all selectors. Raises UsageError if one is invalid."""
    return [_parse(term, text) for text in selectors for term in _COMMA_OUTSIDE_PARENTHESES.split(text)]


def _parse(term: str, selector: str) -> Requirement:
    for form in _FORMS:
        if match := form.fullmatch(term.strip()):
            values = match["values"].split(",") if "values" in form.groupindex else []
            return Requirement(match["key"], tuple(value.strip() for value in values), bool(match["negated"]))
    raise UsageError(
        f"invalid selector {selector[:200]!r}",
        hint="use KEY=VALUE, KEY!=VALUE, 'KEY in (A,B)', 'KEY notin (A,B)', KEY or '!KEY', separated by commas",
    )
