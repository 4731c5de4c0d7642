"""Ask the members' hosts for the keys of lost writes, and summarize them in Kubernetes terms."""

import contextlib
import itertools
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import replace

from requorum.base.messages.phrases import format_count
from requorum.hosts.connection import Connection
from requorum.plans.losses import LostKind, LostObject, LostWrites
from requorum.survey.evidence.revision_bumps import may_include_bump
from requorum.survey.kubernetes import keys
from requorum.survey.readers import lost_keys
from requorum.survey.readers.lost_keys import KIND, MAX_KEY_BYTES, Query, Touched

MAX_QUERIES = 4
Queries = Iterable[tuple[Connection, Query]]


MAX_OBJECTS = 200
MAX_PHRASES = 10
EXAMPLES = 2


def describe(queries: Queries, at_most: int, *, exact: bool, forked: Queries = ()) -> LostWrites | None:
    """Return the most complete description of a loss of ``at_most`` writes, or None. Never raises an Exception.

    ``queries`` are alternative places to read the same writes. ``forked`` are those for another timeline's writes.
    """
    ours = _read_best(queries, at_most)
    certain, undecided = map(_add, ours, _read_best(forked, at_most - ours[0].writes))
    with contextlib.suppress(Exception):
        if certain.writes + undecided.writes:
            return summarize(certain, undecided, at_most, exact=exact)
    return None


def _read_best(queries: Queries, at_most: int) -> tuple[Touched, Touched]:
    best = Touched(), Touched()
    for host, query in itertools.islice(queries, MAX_QUERIES):
        if best[0].writes == at_most or (query.served and best[0].writes):  # serving members have the same data
            break
        with contextlib.suppress(Exception):  # a description must never stop a recovery
            if host.has_python:
                result = host.call(lost_keys.read, query)
                if not 0 <= at_most < result[0].writes:
                    best = max(best, result, key=lambda pair: 2 * pair[0].writes + pair[1].writes)
    return best


def _add(first: Touched, second: Touched) -> Touched:
    return Touched(
        writes=first.writes + second.writes,
        keys=first.keys + second.keys,
        truncated=first.truncated or second.truncated,
        kinds=first.kinds + second.kinds,
    )


def summarize(certain: Touched, undecided: Touched, at_most: int, *, exact: bool) -> LostWrites:
    """Describe a loss of ``at_most`` writes, or of an unknown number if that is negative."""
    if certain.writes == at_most:
        undecided = Touched()
    bounded = at_most >= 0 and (exact or not may_include_bump(at_most))
    unreadable = max(at_most - certain.writes - undecided.writes, 0) if bounded else None
    phrases = _phrases(certain)
    if undecided.writes:
        names = ", ".join(_phrases(undecided))
        phrases.append(f"{format_count(undecided.writes, 'request')} that may have failed{names and f' ({names})'}")
    if unreadable is None:
        phrases.append("possibly others")
    elif unreadable:
        phrases.append(f"{'' if exact else 'up to '}{unreadable} not identified")
    groups = _by_kind(certain)
    return LostWrites(
        text=", ".join(phrases),
        identified=certain.writes,
        undecided=undecided.writes,
        unreadable=unreadable,
        truncated=certain.truncated,
        kinds=tuple(LostKind(kind=kind, objects=len(group), writes=_writes(group)) for kind, group in groups.items()),
        objects=tuple([item for group in sorted(groups.values(), key=len) for item in group][:MAX_OBJECTS]),
    )


def printable(key: bytes) -> str:
    """Return a key as bounded text that is safe to show in a message."""
    text = key[:MAX_KEY_BYTES].decode(errors="backslashreplace")
    return text if text.isprintable() and "`" not in text else repr(key[:MAX_KEY_BYTES])[2:-1].replace("`", r"\x60")


def _identify(key: bytes) -> tuple[str, str, str]:
    text = printable(key)
    name = keys.parse(text.encode())
    return (name.kind, name.namespace, name.name) if name else ("", "", text)


def _custom_labels(touched: Touched) -> dict[str, str]:
    """Return the kind to show for each ``PLURAL.GROUP``. It includes the group if another kind has the same name."""
    custom = {resource: kind for resource, kind in touched.kinds if "." in resource and KIND.fullmatch(kind)}
    uses = Counter([*custom.values(), *(kind for _, kind in keys.BUILT_IN)])
    return {name: kind if uses[kind] == 1 else f"{kind}.{name.partition('.')[2]}" for name, kind in custom.items()}


def _by_kind(touched: Touched) -> dict[str, list[LostObject]]:
    writes, deletions = Counter[bytes](), Counter[bytes]()
    for key, action, count in touched.keys:
        writes[key] += count
        deletions[key] += count * (action == "delete")
    groups: dict[str, list[LostObject]] = {}
    labels = _custom_labels(touched)
    for key in sorted(writes):
        kind, namespace, name = _identify(key)
        kind = labels.get(kind, kind)
        item = LostObject(kind=kind, namespace=namespace, name=name, writes=writes[key], deletions=deletions[key])
        groups.setdefault(kind, []).append(item)
    return dict(sorted(groups.items(), key=lambda pair: (not pair[0], pair[0])))


def _writes(group: Sequence[LostObject]) -> int:
    return sum(item.writes for item in group)


def _phrases(touched: Touched) -> list[str]:
    """Count the routine writes, and name the other objects. The largest kinds are counted if there are too many."""
    renewals = {row for row in touched.keys if row[1] == "update" and _identify(row[0])[0] == "Lease"}
    groups = _by_kind(replace(touched, keys=tuple(row for row in touched.keys if row not in renewals)))
    routine = {
        "Lease renewal": sum(row[2] for row in touched.keys if row in renewals),
        "Event": _writes(groups.pop("Event", [])),
    }
    counted, length = set(), sum(map(len, groups.values()))
    for kind in sorted(groups, key=lambda kind: -len(groups[kind])):
        if length > MAX_PHRASES and len(groups[kind]) > 1:
            counted.add(kind)
            length -= len(groups[kind]) - 1
    phrases = [format_count(count, noun) for noun, count in routine.items() if count]
    for kind, group in [*groups.items()][: 2 * MAX_PHRASES]:
        phrases += [_count_objects(kind, group)] if kind in counted else map(_name_object, group)
    if len(groups) > 2 * MAX_PHRASES:
        phrases.append(format_count(len(groups) - 2 * MAX_PHRASES, "more kind"))
    return [*phrases, "more keys than can be listed"] if touched.truncated else phrases


def _path(item: LostObject) -> str:
    return f"{item.namespace}/{item.name}" if item.namespace else item.name


def _name_object(item: LostObject) -> str:
    notes = [format_count(item.writes, "write")] if item.writes > 1 else []
    if item.deletions:
        notes.append(format_count(item.deletions, "deletion") if notes else "deletion")
    return f"{item.kind or 'key'} {_path(item)}" + (f" ({' with '.join(notes)})" if notes else "")


def _count_objects(kind: str, group: Sequence[LostObject]) -> str:
    examples = [*map(_path, group[:EXAMPLES]), *(["..."] if len(group) > EXAMPLES else [])]
    deletions = sum(item.deletions for item in group)
    note = f"; {format_count(deletions, 'deletion')}" if deletions else ""
    return f"{len(group)} {keys.plural(kind or 'key')} ({', '.join(examples)}{note})"
