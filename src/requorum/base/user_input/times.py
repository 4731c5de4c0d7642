"""Turn a typed time into one moment, or refuse it. docs/reference/times.md lists the forms.

Each step returns every reading that the text allows. A time is accepted only if exactly one moment remains.
"""

import contextlib
import re
from datetime import UTC, date, datetime, time, timedelta

from requorum.base.user_input import durations, time_grammar, time_words, time_zones
from requorum.base.user_input.time_grammar import Fields

BACKUP_ID = re.compile(r"(?:[\w.-]+/)?([0-9]{8})T([0-9]{6})Z-[0-9a-f]{1,6}")
_RUN_ID = re.compile(r"([0-9]{8})-([0-9]{6})-[0-9a-f]{4}")
_WESTERN_OFFSET = "(?:0[1-9]|1[0-2])00|0[239]30"
_FORMS = "use a form such as 30m, 03:14, 'yesterday 03:14' or 2026-01-31T03:14:07Z"
_MAX_LENGTH = 200
_FIRST_MILLISECOND = 1_577_836_800_000
"""The start of 2020. A cluster needs over 1,500 default bumps to reach this revision."""


class AmbiguousTime(ValueError):
    """A value has several readings. The message spells each so that it can be typed instead."""

    def __init__(self, text: str, reason: str, readings: list[str]) -> None:
        super().__init__(f"ambiguous time {text[:80]!r}: {reason}; use {' or '.join(readings)}")


def parse_time(text: str, now: float) -> float:
    """Convert a time that was typed at the Unix time ``now`` to a Unix time. Raises ValueError."""
    try:
        plain = _bare(text)
        if (counted := _counted(plain, now)) is not None:
            return counted
        moments, reasons = _moments(time_grammar.split(plain), datetime.fromtimestamp(now, UTC))
        if _RUN_ID.fullmatch(stamp := durations.normalize(text)) and re.fullmatch(_WESTERN_OFFSET, stamp[-4:]):
            moments.append(datetime.strptime(stamp, "%Y%m%d-%H%M%S%z"))
            reasons.append("its end could be a part of a run's ID, or an offset from UTC")
        spelled = [f"{moment.isoformat()} ({moment.astimezone(UTC):%Y-%m-%dT%H:%M:%SZ})" for moment in moments]
    except (ValueError, OverflowError, OSError) as err:
        raise ValueError(f"invalid time {text[:80]!r}: {err}; {_FORMS}") from None
    if len(moments) > 1:
        raise AmbiguousTime(text, ", and ".join(reasons), spelled)
    return moments[0].timestamp()


def parse_revision(text: str) -> int | None:
    """Return the revision in a value that can also be a time, or None if it is not one. Raises AmbiguousTime."""
    plain = durations.normalize(text)
    # Nothing prints a revision with a leading zero.
    if clock := re.fullmatch(r"(0[0-9])([0-5][0-9])([0-5][0-9])?", plain):
        readings = [f"{':'.join(filter(None, clock.groups()))} for the time", f"{int(plain)} for the revision"]
        raise AmbiguousTime(text, "it could also be a revision", readings)
    tomorrow = datetime.now(UTC) + timedelta(days=1)
    if re.fullmatch(r"[0-9]{13}", plain) and _FIRST_MILLISECOND <= int(plain) <= tomorrow.timestamp() * 1000:
        return None
    # int() alone would also take 2026_01_31.
    if re.fullmatch(r"[-+]?(?:0|[1-9][0-9]{0,30}|[1-9][0-9]{0,2}(?:_[0-9]{3}){1,6})", plain):
        return int(plain)
    return None


def parse_date(text: str) -> date:
    """Parse a date that has a year, and no time or zone. Raises ValueError."""
    days: list[date] = []
    with contextlib.suppress(ValueError):
        fields = time_grammar.split(_bare(text))
        if "year" in fields and not fields.keys() & {
            "hour",
            "day_part",
            "period",
            "midnight",
            "zone",
            "offset",
            "days_ago",
            "last",
        }:
            days = _dates(fields, date.min)[0]
    if len(days) != 1:
        readings = f"; it could mean {' or '.join(map(str, days))}" if days else ""
        raise ValueError(f"invalid date {text[:80]!r}{readings}; use the form YYYY-MM-DD")
    return days[0]


def _bare(text: str) -> str:
    """Normalize a time, and remove what programs print around it."""
    if len(text) > _MAX_LENGTH:
        raise ValueError("it is too long")
    plain = durations.normalize(text)
    if re.fullmatch(r"\[ ?[0-9]+\.[0-9]+[^a-z:]*", plain):
        raise ValueError("it counts from a boot; `journalctl -o short-iso` prints the time of day")
    if plain[:1] + plain[-1:] in ("[]", '""', "''"):
        plain = plain[1:-1]
    if stamp := BACKUP_ID.fullmatch(plain) or _RUN_ID.fullmatch(plain):
        return f"{stamp[1]}T{stamp[2]}Z"
    plain = re.sub(r"; [0-9][0-9a-z ]* ago$| m=\+[0-9.]+$", "", plain)  # from `systemctl status`, and from Go
    return time_words.translate(plain)


def _counted(text: str, now: float) -> float | None:
    """Read a time that counts from now or from the Unix epoch. Return None for any other."""
    if text.lower() in ("now", "现在"):
        return now
    if re.fullmatch(r"(?:@[0-9]{1,10}|1[0-9]{9})(?:\.[0-9]{1,9})?", text):
        return float(text.removeprefix("@"))
    if fine := re.fullmatch(r"@?(1[0-9]{9})((?:[0-9]{3}){1,3})", text):  # milliseconds, microseconds or nanoseconds
        return float(f"{fine[1]}.{fine[2]}")
    duration = re.sub(r"(?i)^(?:now ?)?- ?| ago$| ?[之以]?前$", "", text, count=1)
    if (seconds := durations.seconds_in(duration)) is None:
        return None
    if text.startswith("+"):
        raise ValueError("a plus sign means the future to `date` and journalctl")
    return max(now - seconds, 0.0)


def _moments(fields: Fields, now: datetime) -> tuple[list[datetime], list[str]]:
    """Return every moment that the fields can mean, and the reasons that there are several."""
    moments: list[datetime] = []
    reasons: list[str] = []
    variants = _variants({**fields, "hour": "0"} if "midnight" in fields else fields)
    if len(variants) > 1:
        reasons.append("the last hyphen could start an offset from UTC")
    for variant in variants:
        days, reason = _days(variant, now)
        if len(days) > 1:
            reasons.append(reason)
        if "midnight" in fields and fields.keys() - {"midnight", "zone", "offset"}:
            days = [*days, *(day + timedelta(days=1) for day in days)]
            reasons.append("midnight can be the start or the end of that day")
        for day in days:
            found, reason = _on_day(variant, day)
            if len(set(found)) > 1:
                reasons.append(reason)
            moments += found
    return sorted(set(moments)), [*dict.fromkeys(reasons)]


def _variants(fields: Fields) -> list[Fields]:
    """Add the reading in which a hyphen is the sign of a real zone's offset, as in ISO 8601."""
    if "joint" not in fields or fields.keys() & {"second", "zone", "offset", "day_part"}:
        return [fields]
    hour, minute, hyphenated = fields["hour"], fields.get("minute", "00"), fields.get("mark") == "-"
    if fields["joint"] in "Tt " and hyphenated and 1 <= int(minute) <= 12:  # 2026-01-31T03-05
        return [fields, {**fields, "minute": "00", "offset": f"-{minute}"}]
    is_offset = (minute == "00" and 1 <= int(hour) <= 12) or hour + minute in ("0230", "0330", "0930")
    if fields["joint"] == "-" and not hyphenated and is_offset:  # 2026-01-31-05:00
        return [fields, {**fields, "hour": "00", "minute": "00", "offset": f"-{hour}:{minute}"}]
    return [fields]


def _on_day(fields: Fields, day: date) -> tuple[list[datetime], str]:
    return time_zones.readings(datetime.combine(day, _clock(fields)), fields.get("zone", ""), fields.get("offset", ""))


def _clock(fields: Fields) -> time:
    hour = int(fields.get("hour", 0))
    if words := [fields[name] for name in ("day_part", "period") if name in fields]:
        # A 24-hour value is never moved, so it must agree with the word.
        hours = {hour % 12, hour % 12 + 12} if 1 <= hour <= 12 else {hour}
        for word in words:
            hours &= set((time_grammar.DAY_PARTS | time_grammar.PERIODS)[word.lower().replace(".", "")])
            if not hours or "hour" not in fields:
                raise ValueError(f"the hour is unclear with {word!r}, so write it on the 24-hour clock")
        hour = hours.pop()
    minute = 30 if "half" in fields else int(fields.get("minute", 0))
    return time(hour, minute, int(fields.get("second", 0)), int(fields.get("fraction", "")[:6].ljust(6, "0")))


def _days(fields: Fields, now: datetime) -> tuple[list[date], str]:
    """Return the days that the fields can mean, and the reason in case there are several."""
    # In "Jan 31 -03:14", the hyphen is as likely to introduce a time of day.
    offset = time_zones.parse_offset(fields.get("offset", "+0"))
    if "hour" not in fields and offset < timedelta() and ("year" not in fields or offset % timedelta(minutes=30)):
        raise ValueError("an offset needs a time of day")
    # 03:14-03:20, or yesterday 03:00-04:00. Programs that print an offset also print the year or the seconds.
    is_short = offset < timedelta() and ":" in fields["offset"] and not fields.keys() & {"year", "second", "zone"}
    if offset % timedelta(minutes=15) or is_short:
        raise ValueError("it looks like a range of times, so give one time, and write any offset as in -0400")
    today = now.astimezone().date()
    if fields.keys() & {"day", "either", "week", "days_ago"} and "last" in fields:
        raise ValueError("it has two dates")
    if fields.keys() & {"day", "either", "week"}:
        return _dates(fields, today)
    if fields.keys() >= {"weekday", "days_ago"}:
        raise ValueError("it has two dates")
    if "year" in fields or not fields.keys() & {"hour", "days_ago"}:
        raise ValueError("it has no date")
    todays = {today}
    if fields.keys() & {"zone", "offset"}:
        todays |= {now.astimezone(moment.tzinfo).date() for moment in _on_day(fields, today)[0]}
    if "weekday" in fields:
        days = {day for current in todays for day in _named_days(fields, current, now)}
        return sorted(days), "that weekday can be in either of two weeks"
    if "days_ago" in fields:
        back = timedelta(days=time_grammar.DAYS_AGO[fields["days_ago"].lower()])
        return [day - back for day in todays], "that zone and this machine are on different days"
    day = today + timedelta(days=2)  # no zone is further ahead
    while min(_on_day(fields, day)[0]) > now:
        day -= timedelta(days=1)
    return [day], ""


def _named_days(fields: Fields, today: date, now: datetime) -> list[date]:
    """Return the days that a weekday without a date can mean."""
    back, week = (today.weekday() - _weekday(fields["weekday"])) % 7, timedelta(days=7)
    day = today - timedelta(days=back)
    if "last" not in fields:
        return [day] if max(_on_day(fields, day)[0]) <= now else [day, day - week]
    if not back:
        return [day - week]
    # On a Saturday, "last Friday" is yesterday to some people. A week starts on Monday or on Sunday.
    in_this_week = back <= max(today.weekday(), today.isoweekday() % 7)
    return [day, day - week] if in_this_week else [day]


def _weekday(name: str) -> int:
    return _index(time_grammar.WEEKDAYS, name) if name.isascii() else time_grammar.CHINESE_WEEKDAYS[name]


def _dates(fields: Fields, today: date) -> tuple[list[date], str]:
    """Return the readings of a calendar date, and the reason in case there are several."""
    if "week" in fields:
        days = [date.fromisocalendar(int(fields["year"]), int(fields["week"]), int(fields.get("week_day", 1)))]
    else:
        days = [found for month, day in _months_and_days(fields) if (found := _with_year(fields, month, day, today))]
    if not days:
        raise ValueError("there is no such date")
    if name := fields.get("weekday"):
        weekday = _weekday(name)
        if all(day.weekday() != weekday for day in days):
            nearest = days[0] + timedelta(days=(weekday - days[0].weekday() + 3) % 7 - 3)
            actual, typed = (time_grammar.WEEKDAYS[number].title() for number in (days[0].weekday(), weekday))
            return [*days, nearest], f"{days[0]} is a {actual}, not a {typed}"
        days = [day for day in days if day.weekday() == weekday]
    return days, "either the day or the month could come first"


def _months_and_days(fields: Fields) -> list[tuple[int, int]]:
    if "either" in fields:
        either, other = int(fields["either"]), int(fields["other"])
        return sorted({(either, other), (other, either)})
    if "month_name" in fields:
        return [(_index(time_grammar.MONTHS, fields["month_name"]) + 1, int(fields["day"]))]
    return [(int(fields["month"]), int(fields["day"]))] if "day" in fields else []


def _with_year(fields: Fields, month: int, day: int, today: date) -> date | None:
    """Return a date in the typed year, or else the most recent one. Return None if it does not exist."""
    # A log from another zone can show tomorrow's date, which must not be taken for last year's.
    tomorrow = today + timedelta(days=1)
    recent_year = tomorrow.year if (month, day) <= (tomorrow.month, tomorrow.day) else tomorrow.year - 1
    try:
        return date(int(fields.get("year", recent_year)), month, day)
    except ValueError:
        return None


def _index(names: tuple[str, ...], word: str) -> int:
    return [name[:3] for name in names].index(word[:3].lower())
