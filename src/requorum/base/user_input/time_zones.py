"""Find the moments that a wall-clock time can mean in a zone. A zone of None is this machine's."""

import re
import time
from datetime import UTC, datetime, timedelta, timezone, tzinfo

_SYSTEM_ZONES = "/usr/share/zoneinfo"
_ZONE_ALIASES = {"UTC": 0, "UT": 0, "GMT": 0, "Z": 0, "北京时间": 8}
_ABBREVIATIONS = {
    -10: "HST",
    -9: "AKST",
    -8: "AKDT PST",
    -7: "MST PDT",
    -6: "CST MDT",
    -5: "CDT CST EST",
    -4: "AST CDT EDT",
    -3.5: "NST",
    -3: "ADT",
    -2.5: "NDT",
    0: "WET",
    1: "BST CET IST WAT WEST",
    2: "CAT CEST EET IST SAST",
    3: "AST EAT EEST IDT MSK",
    5: "PKT",
    5.5: "IST",
    6: "BST",
    7: "WIB",
    8: "AWST CST HKT PST SGT WITA",
    9: "JST KST WIT",
    9.5: "ACST",
    10: "AEST",
    10.5: "ACDT",
    11: "AEDT",
    12: "NZST",
    13: "NZDT",
}
"""The abbreviations in use for each offset in hours. Some have several offsets."""


def time_zone(name: str) -> tzinfo:
    """Return "UTC" or an IANA time zone. Raises KeyError, ValueError or OSError if this machine lacks it."""
    import zoneinfo  # slow to import

    if _SYSTEM_ZONES not in zoneinfo.TZPATH:  # the Python in the deb and rpm looks only in its own directory
        zoneinfo.reset_tzpath([*zoneinfo.TZPATH, _SYSTEM_ZONES])
    return UTC if name == "UTC" else zoneinfo.ZoneInfo(name)


def parse_offset(text: str) -> timedelta:
    """Parse an offset from UTC, such as ``+8``, ``-0500`` or ``+05:30``. Raises ValueError."""
    match = re.fullmatch(r"([-+])([0-9](?![0-9])|[01][0-9]|2[0-3])(?::?([0-5][0-9])(?::?([0-5][0-9]))?)?", text)
    # A lone number that is no zone's offset is more likely a mistyped part of the time.
    if not match or (not match[3] and not -12 <= int(text) <= 14):
        raise ValueError(f"{text} is not an offset from UTC")
    offset = timedelta(hours=int(match[2]), minutes=int(match[3] or 0), seconds=int(match[4] or 0))
    return -offset if match[1] == "-" else offset


def readings(wall: datetime, name: str, offset: str) -> tuple[list[datetime], str]:
    """Return the moments that a naive time can mean, and the reason in case there are several. Raises ValueError.

    ``name`` and ``offset`` are the zone as typed. Either can be empty.
    """
    if offset:
        moment = wall.replace(tzinfo=timezone(parse_offset(offset)))
        named = [*readings(wall, name, "")[0], *_abbreviated(wall, name.upper())] if name else [moment]
        return [moment] if moment in named else [moment, *named], f"{name} is not {offset}"
    if not name:
        return _in_zone(wall, None)
    if "/" in name:
        try:
            zone = time_zone(name)
        except (KeyError, ValueError, OSError):
            raise ValueError(f"this machine knows no time zone {name!r}") from None
        return _in_zone(wall, zone)
    return _by_abbreviation(wall, name.upper())


def _in_zone(wall: datetime, zone: tzinfo | None) -> tuple[list[datetime], str]:
    """Try the offsets of the day before and the day after, which differ if the clocks changed."""
    nearby = [(wall.replace(tzinfo=UTC) + timedelta(days=days)).astimezone(zone) for days in (-1, 1)]
    tried = [wall.replace(tzinfo=timezone(day.utcoffset() or timedelta(), day.tzname() or "")) for day in nearby]
    real = [moment for moment in tried if moment.astimezone(zone).replace(tzinfo=None) == wall]
    if real:
        return real, "the clocks went back and repeated that time"
    return tried, "the clocks went forward and skipped that time"


def _by_abbreviation(wall: datetime, name: str) -> tuple[list[datetime], str]:
    if name in _ZONE_ALIASES:
        return [wall.replace(tzinfo=timezone(timedelta(hours=_ZONE_ALIASES[name])))], ""
    local, reason = _in_zone(wall, None)
    # `date` prints this machine's abbreviation, which also tells the two passes of a repeated hour apart.
    if own := [moment for moment in local if (moment.tzname() or "").upper() == name]:
        return own, reason
    known = _abbreviated(wall, name)
    if not known:
        raise ValueError(f"{name!r} is not a known word or time zone")
    # People write CET all year, also when their clocks show CEST.
    if name in time.tzname:
        return [*known, *local], f"this machine's zone did not use {name} on that day"
    return known, f"several time zones are called {name}"


def _abbreviated(wall: datetime, name: str) -> list[datetime]:
    offsets = [hours for hours, names in _ABBREVIATIONS.items() if name in names.split()]
    return [wall.replace(tzinfo=timezone(timedelta(hours=hours))) for hours in offsets]
