"""Split a typed date and time into fields. Every character must belong to a part, and no field may occur twice."""

import re

Fields = dict[str, str]
"""The text of each named group of the patterns below."""

MONTHS = (
    *("january", "february", "march", "april", "may", "june"),
    *("july", "august", "september", "october", "november", "december"),
)
WEEKDAYS = ("monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday")
CHINESE_WEEKDAYS = {"一": 0, "二": 1, "三": 2, "四": 3, "五": 4, "六": 5, "日": 6, "天": 6}
DAYS_AGO = {"today": 0, "yesterday": 1, "今天": 0, "今日": 0, "昨天": 1, "昨日": 1, "前天": 2}
DAY_PARTS = {
    "am": range(12),
    "pm": range(12, 24),
    "凌晨": range(7),
    "早上": range(1, 12),
    "上午": range(1, 12),
    "中午": range(11, 15),
    "下午": range(12, 24),
    "傍晚": range(16, 20),
    "晚上": range(17, 24),
    "夜里": range(20, 24),
}
"""The hours that each word can describe. 上午12点 and 晚上1点 are left out, because people disagree about them."""
PERIODS = {"morning": range(1, 12), "afternoon": range(12, 19), "evening": range(17, 24), "night": range(19, 24)}
"""The hours that each word can describe, with or without "am" or "pm". A night's small hours are on another day."""


def _names(words: tuple[str, ...]) -> str:
    return "|".join(f"{word}|{word[:3]}" for word in words)


_YEAR, _MONTH, _DAY, _HOUR = r"(?P<year>\d{4})", r"(?P<month>\d\d?)", r"(?P<day>\d\d?)", r"(?P<hour>\d\d?)"
_MINUTE, _SECOND = r"(?P<minute>\d\d)", r"(?P<second>\d\d)(?:[.,](?P<fraction>\d+))?"
_MONTH_NAME = rf"(?P<month_name>sept|{_names(MONTHS)})(?![a-z])\.?"
_ORDINAL = rf"{_DAY}(?:st|nd|rd|th)?"
_OFFSET = r"(?P<offset>[-+]\d{1,6}(?::\d\d){0,2})"

_NUMERIC_DATES = (
    rf"{_YEAR}(?P<_mark>[-/._]){_MONTH}(?P=_mark){_DAY}(?!\d)",
    r"(?P<year>20\d\d)(?P<month>\d\d)(?P<day>\d\d)(?=(?:\d{4}|\d{6})?(?!\d))",
    rf"{_YEAR}-W(?P<week>\d\d)(?:-(?P<week_day>\d))?(?!\d)",
)
_JOINED_CLOCKS = (
    rf"(?P<joint>[-T_ /@.:]){_HOUR}(?P<mark>[-:._]){_MINUTE}(?:(?P=mark){_SECOND})?(?![\d:])",
    rf"(?P<joint>[-T_ ]?)(?P<hour>\d\d){_MINUTE}(?:{_SECOND})?(?!\d)",
    r"(?P<joint>[-T_ ])(?P<hour>\d\d)(?=$| ?[-+a-z])",
)
"""The clocks of ISO 8601 and of file names. Anywhere but directly after a numeric date, they could be dates."""
_PARTS = (
    rf"(?P<either>\d\d?)(?P<_mark>[-/.])(?P<other>\d\d?)(?P=_mark){_YEAR}",
    r"(?P<either>\d\d?)[-/](?P<other>\d\d?)(?= \d\d?:)",
    r"^[IWEF]?(?P<month>\d\d)(?P<day>\d\d)(?= \d\d:\d\d:\d\d)",  # klog
    rf"(?:{_YEAR} ?年 ?)?{_MONTH} ?月 ?{_DAY}(?: ?[日号]|(?= |$))",
    rf"{_MONTH_NAME} {_ORDINAL}(?!:)",
    rf"{_DAY}[-/]{_MONTH_NAME}[-/]{_YEAR}:?",
    rf"{_ORDINAL} {_MONTH_NAME}",
    rf"(?P<days_ago>{'|'.join(DAYS_AGO)})",
    rf"(?P<last>last )?(?P<weekday>tues|thurs?|{_names(WEEKDAYS)})",
    rf"(?:(?P<last>last )?(?:星期|周)|^)(?P<weekday>[{''.join(CHINESE_WEEKDAYS)}])",
    rf"{_HOUR}:{_MINUTE}(?::{_SECOND})?",
    rf"{_HOUR} ?点(?P<half>半)",
    rf"{_HOUR} ?[点时] ?(?P<minute>\d\d?) ?分(?: ?(?P<second>\d\d?) ?秒)?",
    rf"{_HOUR} ?[点时](?:{_MINUTE}|[整钟])?",
    rf"{_HOUR}(?= ?[ap]\.?m)",
    rf"(?P<day_part>[ap]\.m\.|{'|'.join(DAY_PARTS)})",
    rf"(?P<period>{'|'.join(PERIODS)})(?: at {_HOUR}$)?",
    r"(?P<midnight>midnight)",
    r"(?<= )(?P<year>(?:19|20)\d\d)",
    r"(?P<offset>(?P<_hours>[-+]\d\d)(?P<_minutes>\d\d)) (?P=_hours)(?P=_minutes)?",  # Go, in a zone without a name
    rf"(?:UTC|GMT)?{_OFFSET}",
    r"(?P<zone>[a-z]+(?:/[\w+-]+){1,2}|[a-z]{1,6}|北京时间)",
    r"\((?P<zone>[a-z]{3,5})\)",
)
_PART_END = r"(?!(?<=\d)\d|(?<=[a-z])[a-z])"
_SEPARATOR = re.compile(r",? (?:(?:at|on) )?|,?", re.IGNORECASE)


def split(text: str) -> Fields:
    """Return the fields of normalized text. Raises ValueError, which names the part that does not fit."""
    fields: Fields = {}

    def take(patterns: tuple[str, ...], start: int, suffix: str = "") -> int:
        """Record the first pattern that matches at ``start``, and return its end, or 0."""
        for pattern in patterns:
            if match := re.compile(pattern + suffix, re.ASCII | re.IGNORECASE).match(text, start):
                found = {name: value for name, value in match.groupdict().items() if value and name[0] != "_"}
                if found.keys() & fields.keys():
                    return 0
                fields.update(found)
                return match.end()
        return 0

    position = 0
    while position < len(text):
        if end := take(_NUMERIC_DATES, position):
            end = take(_JOINED_CLOCKS, end) or end
        elif not (end := take(_PARTS, position, _PART_END)):
            raise ValueError(f"cannot read {text[position:][:40]!r}")
        separator = _SEPARATOR.match(text, end)
        position = separator.end() if separator else end
    if len(fields.keys() & {"day", "either", "week", "days_ago"}) > 1:
        raise ValueError("it has two dates")
    if "midnight" in fields and "hour" in fields:
        raise ValueError("it has two times of day")
    return fields
