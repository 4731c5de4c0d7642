"""Shorten long lists of hosts and warnings for display. JSON output and stored data keep the full lists."""

from collections import Counter
from collections.abc import Iterable, Sequence

from requorum.reasons import Reason

FIRST = 10
LAST = 20
"""The number of trailing names to show. Control plane and etcd hosts come last and must stay visible."""
_PER_WORKER = ("certificate-expiring", "host-not-off", "node-not-ready", "nodes-not-drained", "worker-unreachable")


def abridged(names: Sequence[str]) -> str:
    """Join names with commas, and replace the middle of a long list with a count."""
    hidden = len(names) - FIRST - LAST
    return ", ".join([*names[:FIRST], f"({hidden:,} more)", *names[-LAST:]] if hidden > 1 else names)


def abridged_warnings(reasons: Iterable[Reason]) -> list[str]:
    """Return the text of each warning. Of those that occur once per worker, return the first few and a count."""
    counts = Counter[str]()
    lines = []
    for reason in reasons:
        counts[reason.code] += reason.code in _PER_WORKER
        if counts[reason.code] <= FIRST:
            lines.append(reason.text)
    return [*lines, *(f"{count - FIRST:,} more {code} warnings" for code, count in counts.items() if count > FIRST)]
