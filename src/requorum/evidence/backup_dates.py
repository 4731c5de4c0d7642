"""Estimate when a backup was taken. etcd stores no time, so the result is only a hint."""

import contextlib
import re
from datetime import UTC, datetime

from requorum.evidence.stores import is_in_backup

_DATE = re.compile(r"(?<!\d)(20\d\d)[-_.]?(\d\d)[-_.]?(\d\d)(?:[-_T ]?(\d\d)[-_:.]?(\d\d)(?:[-_:.]?(\d\d))?)?(?!\d)")
_UNIX_TIME = re.compile(r"-([12]\d{9})(?:\.[a-z.]+)?$")
_RUN_ID = re.compile(r"\d{8}-\d{6}-[0-9a-f]{4}")
"""The name of a run's directory. It does not date the files, because a resume or rollback can come weeks later."""
_TIME_ZONE_SECONDS = 2 * 86400
"""How far the date in a name can be from the file's time. A name has no time zone, and often no time of day."""


def taken_at(path: str, modified: str) -> datetime | None:
    """Return the likely time of a backup, or None if it is unknown.

    This is the file's time, ``modified``. Copying a file resets that time, so a date in the name of the file or its
    directory takes precedence if it is clearly earlier.
    """
    file_time, named = parse_time(modified), named_time(path)
    if named and is_in_backup(path):  # a backup's ID has the exact time in UTC
        return named
    if named and (file_time is None or (file_time - named).total_seconds() > _TIME_ZONE_SECONDS):
        return named
    return file_time


def named_time(path: str) -> datetime | None:
    """Return the time in the name of a file or, failing that, of its directory."""
    *_, directory, name = f"/{path}".split("/")
    if match := _UNIX_TIME.search(name):
        return datetime.fromtimestamp(int(match[1]), UTC)
    return parse_time(name) or (None if _RUN_ID.fullmatch(directory) else parse_time(directory))


def parse_time(text: str) -> datetime | None:
    """Return the first valid date in ``text``, with its time of day if there is one, in UTC."""
    for match in _DATE.finditer(text):
        year, month, day, hour, minute, second = (int(part or 0) for part in match.groups())
        with contextlib.suppress(ValueError):
            return datetime(year, month, day, hour, minute, second, tzinfo=UTC)
    return None
