"""Convert between Unix times and the RFC 3339 times in stored records and reports."""

import datetime


def format_time(moment: float) -> str:
    """Convert a Unix time to the format of the records."""
    return f"{datetime.datetime.fromtimestamp(moment, datetime.UTC):%Y-%m-%dT%H:%M:%SZ}"


def timestamp(text: str) -> float:
    """Convert the time in a record to a Unix time. Raises ValueError if it is invalid or has no time zone."""
    moment = datetime.datetime.fromisoformat(text)
    if moment.tzinfo is None or not 1900 < moment.year < 9999:
        raise ValueError(f"invalid time {text!r}")
    return moment.timestamp()
