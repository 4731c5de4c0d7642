"""Parse the durations, times and names that people type, in the same way for options and for files."""

import contextlib
import datetime
import time
import unicodedata

from requorum.base.user_input.durations import UNIT_SECONDS, parse_duration

__all__ = ["UNIT_SECONDS", "name_of", "parse_date", "parse_duration", "parse_time", "pasting_problem"]

_CURLY_QUOTES = "\u2018\u2019\u201a\u201c\u201d\u201e"
_NEVER_TYPED = "\u00a0\u00ad\u200b\u200e\u200f\u2060\ufeff"
"""Invisible characters that come from pasting. Other spaces and joiners are part of some languages' spelling."""


def parse_date(text: str) -> datetime.date:
    """Parse a date that includes its year. Raises ValueError."""
    with contextlib.suppress(ValueError):
        return datetime.date.fromisoformat(text.strip())
    from requorum.base.user_input import times  # every command imports this module, and few need the grammar

    return times.parse_date(text)


def parse_time(text: str) -> float:
    """Convert a time in a form of docs/reference/times.md to a Unix time. Raises ValueError, also if it is ambiguous.

    A duration counts back from now. A time without a date is the most recent one, and one without a zone is local.
    """
    from requorum.base.user_input import times

    return times.parse_time(text, time.time())


def pasting_problem(text: str, *, from_disk: bool = False) -> str:
    """Describe an invisible character or a curly quote that would silently change a name or a path, or return "".

    Set ``from_disk`` if the text may come from a file's name, which can have a no-break space between its words.
    """
    ends = text[:1] + text[-1:]
    odd = [char for char in _NEVER_TYPED if char in text and not (from_disk and char.isspace())]
    odd += [char for char in ends if char != " " and unicodedata.category(char) in ("Zs", "Cf")]
    if odd:
        return f"{text[:80]!r} contains an invisible character, {name_of(odd[0])}; type the value again"
    if any(char in _CURLY_QUOTES for char in ends):
        return f"{text[:80]!r} starts or ends with a curly quote; use straight quotes, or none"
    return ""


def name_of(char: str) -> str:
    """Return a character's code point and name, such as ``U+00A0 (no-break space)``."""
    return f"U+{ord(char):04X} ({unicodedata.name(char, 'unnamed').lower()})"
