"""Describe what a recovery keeps."""

from requorum.base.messages.phrases import format_count
from requorum.reports.contents import Kept
from requorum.verdict.explain.summary import format_ago

_TIMES = {
    "last-write": "last write {}",
    "recent-write": "last write {} or later",
    "backup": "backed up {}",
    "archive": "archived up to {}",
}


def describe_kept(kept: Kept) -> str:
    """Describe the data in one line, such as "312 Kubernetes objects; last write 2027-01-03 02:14 UTC (3 h ago)"."""
    if kept.is_empty:
        return "no keys"
    amount = format_count(kept.objects, "Kubernetes object") if kept.objects else format_count(kept.keys, "key")
    if kept.objects and kept.other_keys:
        amount += f", {format_count(kept.other_keys, 'other key')}"
    if kept.precision != "exact":
        amount = f"about {amount}"
    if kept.precision == "before-replay":
        amount += " before the WAL replay"
    if not kept.time:
        return amount
    age = format_ago(kept.time, kept.surveyed_at)
    when = f"{format_minute(kept.time)} ({age})" if age else format_minute(kept.time)
    return f"{amount}; {_TIMES[kept.time_of].format(when)}"


def format_minute(time: str) -> str:
    """Format a time that is in RFC 3339 and UTC, rounded down to the minute."""
    return f"{time[:16].replace('T', ' ')} UTC"
