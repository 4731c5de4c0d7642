"""Print how two timelines differ."""

import datetime
from collections.abc import Iterator, Sequence

from requorum.base.messages.phrases import format_count, join_names
from requorum.cli.render.contents import format_minute
from requorum.cli.terminal import shown, text
from requorum.cli.terminal.console import Screen
from requorum.features.objects.forks import MAX_EXAMPLES, Divergence, ForkPoint, KindCount, OwnChanges
from requorum.features.objects.reports import Fork, ForkComparison, Side
from requorum.features.objects.times import MAX_LEASE_PERIOD_SECONDS
from requorum.runs.losses.reading import printable
from requorum.survey.kubernetes import keys
from requorum.verdict.model import Verdict

_MAX_LINE_COLUMNS = 140
"""The length of a line that fills two rows of 80 columns after it is wrapped."""
_MAX_NAME_COLUMNS = 40
_MAX_KINDS = 4

_Clause = tuple[str, Sequence[KindCount]]


def print_fork_points(screen: Screen, fork: Fork, verdict: Verdict) -> None:
    """Print only where the sides diverge."""
    for comparison in fork.comparisons:
        screen.item("fork: ", _headline(comparison, verdict))
    shown.is_new("fork points", _points(fork))


def print_fork(screen: Screen, fork: Fork, verdict: Verdict) -> None:
    """Print where the sides diverge, unless the guide has said so, then what only each has and how to list it all."""
    is_new = shown.is_new("fork points", _points(fork)) or len(fork.comparisons) > 1
    for comparison in fork.comparisons:
        if is_new or comparison.divergence is None:
            screen.item("fork: ", _headline(comparison, verdict))
        else:
            screen.print("differences:")
        for line in _differences(comparison, verdict):
            screen.item("  ", line)
        if fork.omitted and comparison is fork.comparisons[-1]:
            screen.item("  ", f"not compared: {', '.join(map(str, fork.omitted))}")
        screen.print(f"  to list them, run `{comparison.command.command}`")


def _points(fork: Fork) -> list[ForkPoint | None]:
    return [comparison.divergence.point if comparison.divergence else None for comparison in fork.comparisons]


def _name(side: Side, comparison: ForkComparison, verdict: Verdict) -> str:
    """Return a side's number and members. The source's ID takes their place if the members do not tell the sides apart."""
    members = ", ".join(side.members)
    if not side.number:
        return members
    source = verdict.sources[side.number - 1]
    if not members and source.from_snapshot:
        return f"{side.number} (snapshot)"
    is_ambiguous = not members or comparison.first.members == comparison.second.members
    return f"{side.number} ({source.id if is_ambiguous else members})"


def _headline(comparison: ForkComparison, verdict: Verdict) -> str:
    sides = f"{_name(comparison.first, comparison, verdict)} and {_name(comparison.second, comparison, verdict)}"
    if comparison.first.number:
        sides = f"{'sources' if comparison.second.number else 'source'} {sides}"
    found = comparison.divergence
    if found is None:
        return f"{sides} may differ; {comparison.problem}"
    point = found.point
    if not point.revision:
        return f"{sides} share no history" if point.exact else f"{sides} differ; no fork point was found"
    where = f"revision {point.revision}{_format_period(found)}"
    if point.exact and point.diverged:
        return f"{sides} diverge after {where}"
    return f"{sides} share their history {'' if point.exact else 'at least '}up to {where}"


def _format_period(found: Divergence) -> str:
    if not found.earliest:
        return ""
    if found.latest:
        period = datetime.datetime.fromisoformat(found.latest) - datetime.datetime.fromisoformat(found.earliest)
        if period.total_seconds() <= MAX_LEASE_PERIOD_SECONDS:
            return f" (about {format_minute(found.earliest)})"
    return f" ({format_minute(found.earliest)} or later)"


def _differences(comparison: ForkComparison, verdict: Verdict) -> Iterator[str]:
    found = comparison.divergence
    if found is None:
        return
    for side, changes in ((comparison.first, found.first), (comparison.second, found.second)):
        yield _own_changes(_name(side, comparison, verdict), changes)
    if found.conflicting:
        yield _fit([("different on each", found.conflicting)], _MAX_LINE_COLUMNS // 2)
    if found.routine:
        yield f"Leases, Events and heartbeats that differ, not counted above: {found.routine}"
    if not found.complete:
        yield "the lists may be incomplete, because some of the data cannot be read"


def _own_changes(name: str, changes: OwnChanges) -> str:
    actions = (("only", changes.only), ("changed", changes.changed), ("deleted", changes.deleted))
    clauses = [(action, kinds) for action, kinds in actions if kinds]
    if not clauses:
        return f"only on {name}: nothing"
    clauses[0] = (f"{clauses[0][0]} on {name}", clauses[0][1])
    return _fit(clauses, _MAX_LINE_COLUMNS)


def _fit(clauses: Sequence[_Clause], columns: int) -> str:
    """Return the most detailed line that fits. It gives up names before kinds, and never a count."""
    details = [(_MAX_KINDS, examples) for examples in range(MAX_EXAMPLES, 0, -1)]
    details += [(kinds, 0) for kinds in range(_MAX_KINDS, 0, -1)]
    for max_kinds, examples in details:
        line = "; ".join(f"{label}: {_list_kinds(kinds, max_kinds, examples)}" for label, kinds in clauses)
        if text.width(line) <= columns:
            break
    return line


def _list_kinds(kinds: Sequence[KindCount], max_kinds: int, examples: int) -> str:
    phrases = []
    for item in kinds[:max_kinds]:
        kind = _safe(item.kind)
        names = [_safe(name) for name in item.examples[:examples]]
        if names and item.count > len(names):
            names.append("...")
        count = format_count(item.count, kind, keys.plural(kind))
        phrases.append(f"{count} ({', '.join(names)})" if names else count)
    if rest := sum(item.count for item in kinds[max_kinds:]):
        phrases.append(f"{rest} more")
    return join_names(phrases)


def _safe(name: str) -> str:
    """Return a name from the data in a form that cannot pass for a command, and has a bounded length."""
    return text.truncate(printable(name.encode(errors="backslashreplace")), _MAX_NAME_COLUMNS)
