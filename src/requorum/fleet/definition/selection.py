"""Select clusters by name, and by label with kubectl's selector syntax."""

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from requorum.errors import UsageError
from requorum.fleet.definition.names import LABEL_KEY
from requorum.fleet.model import Cluster, Fleet
from requorum.inventory.fields import choices_hint

_KEY = rf"(?P<key>{LABEL_KEY.pattern})"
_FORMS = (
    re.compile(rf"(?P<negated>!)?\s*{_KEY}"),
    re.compile(rf"{_KEY}\s*(?:==?|(?P<negated>!=))(?P<values>[^=!(),]*)"),
    re.compile(rf"{_KEY}\s+(?P<negated>not)?in\s*\((?!\s*\))(?P<values>[^=!()]+)\)"),
)
_COMMA_OUTSIDE_PARENTHESES = re.compile(r",(?![^()]*+\))")


@dataclass(frozen=True, slots=True)
class _Requirement:
    """A condition on one label. Without ``values``, the label only has to exist."""

    key: str
    values: tuple[str, ...]
    negated: bool

    def matches(self, labels: Mapping[str, str]) -> bool:
        return (self.key in labels and (not self.values or labels[self.key] in self.values)) != self.negated


def select(fleet: Fleet, selectors: Sequence[str], names: Sequence[str]) -> tuple[Cluster, ...]:
    """Return the clusters that match every selector, in priority order. If there are ``names``, return only those.

    Raises UsageError if a selector is invalid, nothing matches, or a named cluster is unknown or does not match.
    """
    requirements = [_parse(term, text) for text in selectors for term in _COMMA_OUTSIDE_PARENTHESES.split(text)]
    known = {cluster.name: cluster for cluster in fleet.clusters}
    matching = {name for name, cluster in known.items() if all(rule.matches(cluster.labels) for rule in requirements)}
    shown = ",".join(selectors)[:200]
    for name in names:
        if name not in known:
            raise UsageError(f"{fleet.path}: no cluster is named {name[:200]!r}", hint=choices_hint(name, known))
        if name not in matching:
            raise UsageError(f"cluster {name!r} does not match {shown!r}", hint="remove the name or the selector")
    if not matching:
        labels = sorted({f"{key}={value}" for cluster in fleet.clusters for key, value in cluster.labels.items()})
        raise UsageError(
            f"{fleet.path}: no cluster matches {shown!r}",
            hint=_no_match_hint(requirements, labels, shown),
        )
    selected = set(names) or matching
    return tuple(cluster for cluster in fleet.clusters if cluster.name in selected)


def _parse(term: str, selector: str) -> _Requirement:
    for form in _FORMS:
        if match := form.fullmatch(term.strip()):
            values = match["values"].split(",") if "values" in form.groupindex else []
            return _Requirement(match["key"], tuple(value.strip() for value in values), bool(match["negated"]))
    raise UsageError(
        f"invalid selector {selector[:200]!r}",
        hint="use KEY=VALUE, KEY!=VALUE, 'KEY in (A,B)', 'KEY notin (A,B)', KEY or '!KEY', separated by commas",
    )


def _no_match_hint(requirements: Sequence[_Requirement], labels: Sequence[str], selector: str) -> str:
    if not labels:
        return "no cluster has labels; add them to the fleet file, as in `labels: {site: berlin}`"
    if len(requirements) > 1:
        return (
            f"a cluster must meet every condition, so use 'KEY in (A,B)' for alternatives; {choices_hint('', labels)}"
        )
    return choices_hint(selector, labels)
