"""Parse the durations, times and names that people type, in the same way for options and for files."""

import contextlib
import datetime
import re
import unicodedata

UNIT_SECONDS = {"y": 365 * 86400, "w": 7 * 86400, "d": 86400, "h": 3600, "m": 60, "s": 1}
_WORDS = {"hourly": "1h", "daily": "1d", "weekly": "1w"}
_NUMBER = r"\+?(?:[0-9][0-9_]{0,19}(?:\.[0-9]{0,19})?|\.[0-9]{1,19})(?:[eE][-+]?[0-9]{1,2})?"
_PART = re.compile(rf"({_NUMBER}) ?([ywdhms]) ?")
_CURLY_QUOTES = "\u2018\u2019\u201a\u201c\u201d\u201e"
_NEVER_TYPED = "\u00a0\u00ad\u200b\u200e\u200f\u2060\ufeff"
"""Invisible characters that come from pasting. Other spaces and joiners are part of some languages' spelling."""


def parse_duration(text: str, *, bare_unit: str = "") -> float:
    """Convert a duration such as ``90s``, ``1d12h`` or ``daily`` to seconds. Raises ValueError.

    A number without a unit is valid only if there is a ``bare_unit``.
    """
    duration = _WORDS.get(text.strip().lower(), text.strip())
    if re.fullmatch(_NUMBER, duration):
        duration += bare_unit
    if not re.fullmatch(f"(?:{_PART.pattern}){{1,6}}", duration):
        raise ValueError(f"invalid duration {text[:80]!r}")
    return sum(float(number.replace("_", "")) * UNIT_SECONDS[unit] for number, unit in _PART.findall(duration))


def parse_date(text: str) -> datetime.date:
    """Parse an ISO 8601 date, in which the month and day need no leading zero. Raises ValueError."""
    date = text.strip()
    try:
        if match := re.fullmatch(r"([0-9]{4})-([0-9]{1,2})-([0-9]{1,2})", date):
            return datetime.date(*map(int, match.groups()))
        return datetime.date.fromisoformat(date)
    except ValueError:
        raise ValueError(f"invalid date {text[:80]!r}; use the form YYYY-MM-DD") from None


def parse_time(text: str) -> float:
    """Convert ``30m``, ``03:14`` or an ISO 8601 date and time to a Unix time. Raises ValueError.

    A duration counts back from now. A time without a date is the most recent one, and one without a zone is local.
    """
    now, moment = datetime.datetime.now().astimezone(), re.sub(r"(?i) ?(UTC|Z)$", "+00:00", text.strip())
    with contextlib.suppress(ValueError):
        return max(now.timestamp() - parse_duration(moment.removesuffix(" ago")), 0)
    with contextlib.suppress(ValueError, OverflowError):
        if re.match(r"[0-9]{1,2}:", moment):
            clock = datetime.time.fromisoformat(moment if moment[2] == ":" else f"0{moment}")
            today = now.astimezone(clock.tzinfo).date()
            days = (today - datetime.timedelta(days=count) for count in (0, 1))
            times = [datetime.datetime.combine(day, clock).timestamp() for day in days]
            return max(time for time in times if time <= now.timestamp())
        if re.match(r"[0-9]{4}-", moment):
            return datetime.datetime.fromisoformat(moment).timestamp()
    raise ValueError(f"invalid time {text[:80]!r}; use a form such as 30m, 03:14, or 2026-01-31T03:14:07Z")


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
