"""Parse booleans, integers and durations as Go's standard library does for etcd's flags and variables."""

import re

_BOOLEANS = {
    **dict.fromkeys(("1", "t", "T", "true", "True", "TRUE"), True),
    **dict.fromkeys(("0", "f", "F", "false", "False", "FALSE"), False),
}
_INTEGER = re.compile(r"[-+]?[0-9][0-9a-fA-FoOxX_]{0,200}")
_OCTAL = re.compile(r"[-+]?0[0-9_]+")
_DURATION = re.compile(r"[-+]?(?:0|(?:(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[num\u00b5\u03bc]?s|m|h))+)")


def parse_bool(text: str) -> bool | None:
    """Return the result of ``strconv.ParseBool``, or None for an error."""
    return _BOOLEANS.get(text)


def parse_int(text: str) -> int | None:
    """Return the result of ``strconv.ParseInt`` with base 0, or None for a syntax error. A leading zero means octal."""
    try:
        return int(text, 8 if _OCTAL.fullmatch(text) else 0) if _INTEGER.fullmatch(text) else None
    except ValueError:
        return None


def is_duration(text: str) -> bool:
    """Return whether ``text`` has the syntax of ``time.ParseDuration``."""
    return _DURATION.fullmatch(text) is not None
