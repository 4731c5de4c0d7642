"""Ask the members' hosts for the keys of lost writes."""

import contextlib
import itertools
from collections.abc import Iterable

from requorum.history.losses import summary
from requorum.history.losses.model import LostWrites
from requorum.hosts.connection import Connection
from requorum.survey.readers import lost_keys
from requorum.survey.readers.lost_keys import Query

MAX_QUERIES = 4


def describe(queries: Iterable[tuple[Connection, Query]], at_most: int, *, exact: bool) -> LostWrites | None:
    """Return the most complete description of a loss of ``at_most`` writes, or None. Never raises an Exception."""
    best: LostWrites | None = None
    for host, query in itertools.islice(queries, MAX_QUERIES):
        with contextlib.suppress(Exception):  # a description must never stop a recovery
            if not host.has_python or (query.served and best):  # serving members have the same data
                continue
            certain, undecided = host.call(lost_keys.read, query)
            if not certain.writes + undecided.writes or 0 <= at_most < certain.writes:
                continue
            lost = summary.summarize(certain, undecided, at_most, exact=exact)
            best = max(best or lost, lost, key=lambda item: 2 * item.identified + item.undecided)
            if best.identified == at_most:
                break
    return best
