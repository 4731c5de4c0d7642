"""Parse durations and the names of periods. docs/reference/times.md lists the forms."""

import re

UNIT_SECONDS = {"y": 365 * 86400, "w": 7 * 86400, "d": 86400, "h": 3600, "m": 60, "s": 1}
# Months differ in length. 年, 日 and 时 are left out because they name a date or a time of day.
_LONG_UNITS = {
    "y": "years?|yrs?",
    "w": "weeks?|wks?|周|个?星期",
    "d": "days?|天",
    "h": "hours?|hrs?|个?小时",
    "m": "minutes?|mins?|分钟?",
    "s": "seconds?|secs?|秒钟?",
}
_PERIODS = {
    "1m": "@?minutely|每分钟",
    "1h": "@?hourly|每小时",
    "1d": "@?daily|@midnight|每[天日]",
    "1w": "@?weekly|每周",
    "1y": "@?yearly|@?annually",
}
_NUMBER = r"\+?(?:[0-9][0-9_]{0,19}(?:\.[0-9]{0,19})?|\.[0-9]{1,19})(?:[eE][-+]?[0-9]{1,2})?"
_PART = rf"({_NUMBER}) ?([^\W\d_]+) ?"
# NFKC would also turn superscripts and circled numbers into digits.
_PLAIN: dict[int, int | None] = {
    **{code: code - 0xFEE0 for code in range(0xFF01, 0xFF5F)},
    **dict.fromkeys(map(ord, "\u200b\u200e\u200f\u2060\ufeff")),
    ord("\N{MINUS SIGN}"): ord("-"),
}


def normalize(text: str) -> str:
    """Replace full-width characters and Chinese numbers below 100 with ASCII, and any spacing with one space."""
    text = " ".join(text.translate(_PLAIN).split())
    # After 星期 or 周, a numeral names a weekday.
    return re.sub(r"(?<![0-9.期周])[一二两三四五六七八九十]{1,4}(?=[个小分秒天周星点时月日号])", _arabic, text)


def _arabic(match: re.Match[str]) -> str:
    digits = match[0].translate(str.maketrans("一二两三四五六七八九", "1223456789"))
    if tens := re.fullmatch("([1-9]?)十([1-9]?)", digits):
        return (tens[1] or "1") + (tens[2] or "0")
    return digits if len(digits) == 1 else match[0]  # 两三 means "two or three"


def parse_duration(text: str, *, bare_unit: str = "") -> float:
    """Convert a duration such as ``90s``, ``1d12h``, ``15min`` or ``@daily`` to seconds. Raises ValueError.

    A number without a unit is valid only if there is a ``bare_unit``.
    """
    duration = normalize(text)
    duration = _look_up(_PERIODS, duration) or re.sub("^(?:@?every |每隔? ?)", "", duration)
    if re.fullmatch(_NUMBER, duration):
        duration += bare_unit
    seconds = seconds_in(duration)
    if seconds is None:
        raise ValueError(f"invalid duration {text[:80]!r}")
    return seconds


def seconds_in(text: str) -> float | None:
    """Add up the numbers and units in normalized text. Return None if it has anything else."""
    text = re.sub("(?i)^(?:half an? |半(?=个?小时|分钟))", "0.5", text)
    text = re.sub("(?i)^an? ", "1", text)
    text = re.sub("(?<=[a-z])(?:,| and) ", " ", text)
    if not re.fullmatch(f"(?:{_PART}){{1,6}}", text):
        return None
    seconds = 0.0
    for number, name in re.findall(_PART, text):
        # Single letters keep their case, because systemd reads M as months.
        unit = name if name in UNIT_SECONDS else _look_up(_LONG_UNITS, name)
        if not unit:
            return None
        seconds += float(number.replace("_", "")) * UNIT_SECONDS[unit]
    return seconds


def _look_up(patterns: dict[str, str], word: str) -> str:
    return next((key for key, pattern in patterns.items() if re.fullmatch(pattern, word.lower())), "")
