"""Shorten lists that grow with the cluster, for people. JSON output and stored data keep them whole."""

from collections import Counter
from collections.abc import Iterable, Sequence

from requorum.reasons import Reason

FIRST = 10
LAST = 20
"""Lists of hosts and nodes end with the control plane and etcd, which must stay visible."""
_PER_WORKER = ("certificate-expiring", "host-not-off", "node-not-ready", "nodes-not-drained", "worker-unreachable")


def abridged(names: Sequence[str]) -> str:
    """Join names with commas, and replace the middle of a long list with a count."""
    hidden = len(names) - FIRST - LAST
    return ", ".join([*names[:FIRST], f"({hidden:,} more)", *names[-LAST:]] if hidden > 1 else names)


def abridged_warnings(reasons: Iterable[Reason]) -> list[str]:
    """Return the text of each warning. Of those that occur once per worker, return the first few and a count."""
    seen = Counter[str]()
    lines = []
    for reason in reasons:
        seen[reason.code] += reason.code in _PER_WORKER
        if seen[reason.code] <= FIRST:
            lines.append(reason.text)
    return [*lines, *(f"{count - FIRST:,} more of the kind {code}" for code, count in seen.items() if count > FIRST)]
