"""Format counts and lists for messages."""

from collections.abc import Iterable


def format_count(number: int, noun: str, plural: str = "") -> str:
    """Return a phrase such as "1 write" or "2 writes". Pass ``plural`` if it is not ``noun`` plus "s"."""
    return f"{number} {noun if number == 1 else plural or f'{noun}s'}"


def join_names(names: Iterable[str]) -> str:
    """Return a phrase such as "m1", "m1 and m2" or "m1, m2 and m3"."""
    listed = list(names)
    return " and ".join(listed) if len(listed) < 3 else f"{', '.join(listed[:-1])} and {listed[-1]}"


def format_duration(seconds: float) -> str:
    """Format a duration in the largest unit that gives a value of at least 2, such as "90 min" or "3 days"."""
    unit, size = next(
        (pair for pair in (("days", 86400), ("h", 3600), ("min", 60)) if seconds >= 2 * pair[1]), ("s", 1)
    )
    return f"{seconds / size:.0f} {unit}"
