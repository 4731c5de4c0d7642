"""Format counts and lists for messages."""

from collections.abc import Iterable


def format_count(number: int, noun: str, plural: str = "") -> str:
    """Return a phrase such as "1 write" or "2 writes". Pass ``plural`` if it is not ``noun`` plus "s"."""
    return f"{number} {noun if number == 1 else plural or f'{noun}s'}"


def join_names(names: Iterable[str]) -> str:
    """Return a phrase such as "m1", "m1 and m2" or "m1, m2 and m3"."""
    listed = list(names)
    return " and ".join(listed) if len(listed) < 3 else f"{', '.join(listed[:-1])} and {listed[-1]}"
