"""Ask the members' hosts for the keys of lost writes."""

import contextlib
import itertools
from collections.abc import Iterable

from requorum.history.losses import summary
from requorum.history.losses.model import LostWrites
from requorum.hosts.connection import Connection
from requorum.survey.readers import lost_keys
from requorum.survey.readers.lost_keys import Query, Touched

MAX_QUERIES = 4
Queries = Iterable[tuple[Connection, Query]]


def describe(queries: Queries, at_most: int, *, exact: bool, forked: Queries = ()) -> LostWrites | None:
    """Return the most complete description of a loss of ``at_most`` writes, or None. Never raises an Exception.

    ``queries`` are alternative places to read the same writes. ``forked`` are those for another timeline's writes.
    """
    ours = _read_best(queries, at_most)
    certain, undecided = map(_add, ours, _read_best(forked, at_most - ours[0].writes))
    with contextlib.suppress(Exception):
        if certain.writes + undecided.writes:
            return summary.summarize(certain, undecided, at_most, exact=exact)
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
