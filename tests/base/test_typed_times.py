"""A typed time is read as it was meant, or refused."""

import contextlib
import random
import re
import time
from datetime import datetime
from zoneinfo import ZoneInfo

import pytest

from requorum.base.errors import UsageError
from requorum.base.user_input.times import AmbiguousTime, parse_revision, parse_time
from requorum.inventory import backup_section, backups
from tests.base.test_typed_input import HOSTS, load

NOW = datetime.fromisoformat("2026-12-30T06:00+08:00").timestamp()
SPELLINGS = {
    "2026-12-29T03:14": "yesterday 03:14|03:14 CST yesterday|2026-12-29_03-14|2026-12-29-03-14|2026-12-29 03.14|"
    "2026-12-29 3:14|2026-12-29T0314|2026-12-29-03:14|2026-W53-2T03:14|29/12/2026 03:14|12/29/2026, 3:14 AM|"
    "２０２６－１２－２９　０３：１４|昨天凌晨三点十四分|2026年12月29日3点14|"
    "昨天03:14|12月29日 周二 03:14|北京时间 2026-12-29 03:14|"
    "20261228T191400Z-5f2a9c|20261228T191400Z|20261228-191400-1234|Dec 29th, 2026 at 4:14 JST|2026-12-29 03:14 GMT+8|"
    "2026-12-28 20:14 Europe/Berlin|Tue 2026-12-29 03:14:00 CST; 1 day 2h ago|2026年 12月 29日 星期二 03:14:00 CST|"
    "二 2026-12-29 03:14:00 CST|2026-12-28 19:14:00 +0000 UTC|[29/Dec/2026:03:14:00 +0800]",
    "2026-12-30T05:50": "10m|10m ago|-10min|10 minutes ago|10分钟前|十分钟前|5:50|21:50Z|21:50 utc|today 5:50am",
    "2026-12-29T00:00": "yesterday|昨天|2026-12-29|2026-12-29+08:00|Dec 29 12:00 AM|1 day and 6 hours ago",
    "2026-12-29T08:00": "2026-12-29 UTC|2026-12-29Z|2026-12-29T08|2026-12-29T00Z|2026-12-28T19-05:00|08:00|8am",
    "2026-12-29T15:30": "昨天下午3点半|3:30 p.m.|2026-12-29 03:30 PM",
    "2026-12-31T01:00": "Dec 31 01:00:00",
    "2026-12-25T17:00": "Friday 17:00|fri 5pm|5pm on Friday|last Friday at 17:00|Friday afternoon 5:00|周五下午5点|"
    "上周五 17:00|Freitag um 17:00 Uhr|Fr 25. Dez 10:00:00 CET 2026|Fr 25 Dez 2026 10:00:00 MEZ|25. Dezember 2026 17:00|"
    "ven. 25 déc. 2026 10:00:00 CET|2026年 12月 25日 金曜日 18:00:00 JST|1798189200000|@1798189200000|1798189200000000000",
    "2026-03-03T08:00": "Di 3. Mär 01:00:00 CET 2026|mar. 3 mars 2026 01:00:00 CET|Mar. 3 2026 08:00|3 Mar 2026 08:00",
    "2026-12-29T12:00": "noon yesterday|yesterday at noon|yesterday 12 noon|noon|Tuesday noon|昨天正午|gestern 12:00",
    "2026-12-29T23:00": "昨晚11点|昨晚十一点|昨夜11点|last night at 11|last night 11pm|11pm last night|yesterday evening 23:00",
    "2026-12-30T05:00": "今早5点|this morning at 5|Wednesday 05:00|5:00 this morning",
    "2026-12-30T00:00": "midnight",
    "2026-12-23T05:00": "last Wednesday 05:00",
}
FORMATS = (
    *("%a %b %e %T %Z %Y", "%a %b %e %I:%M:%S %p %Z %Y", "%a %d %b %Y %I:%M:%S %p %Z", "%a %e %b %T %Z %Y"),
    *(
        "%Y年 %m月 %d日 %T %Z",
        "%Y年%m月%d日 %H时%M分%S秒",
        "%m月 %d %T",
        "%a, %d %b %Y %T %z",
        "%FT%T,%f%z",
        "%b %d %T",
    ),
    *("%b %d %T.%f", "%a %F %T %Z", "%F %T.%f", "E%m%d %T.%f", "%F_%H-%M-%S", "%Y%m%d-%H%M%S", "%s.%f", "@%s"),
    *("%d/%m/%Y %T", "%m/%d/%Y %T", "%F %T %z %Z"),
)


@contextlib.contextmanager
def local_zone(name):
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("TZ", name)
            time.tzset()
            yield ZoneInfo(name)
    finally:
        time.tzset()


def readings(text, now=NOW):
    """Return the time, or those that the error's suggestions give when typed as printed."""
    try:
        return [parse_time(text, now)]
    except AmbiguousTime as err:
        return [parse_time(word, now) for word in re.findall(r"(?:use|or) (\S+) \(", str(err))]


def test_spellings():
    with local_zone("Asia/Shanghai"):
        for meant, texts in SPELLINGS.items():
            for text in texts.split("|"):
                assert parse_time(text, NOW) == datetime.fromisoformat(f"{meant}+08:00").timestamp(), text


def test_an_ambiguous_time_shows_its_readings():
    texts = (
        "2026-10-25 02:30|2026-03-29 02:30|2026-11-01 01:30 America/New_York|2026-12-29 03:14 CST|2026-07-01 03:14 CET|"
        "01/02/2026|Mon Dec 29 03:14:07 2026|2026年12月29日 星期一|2026-12-29-05:00|2026-12-29T03-05|yesterday 03:14 JST|"
        "2026-12-29 03:14 +0800 UTC|20261229-031407-0500|Tuesday 23:30|last Monday 17:00|midnight yesterday|Friday midnight"
    )
    with local_zone("Europe/Berlin"):
        for text in texts.split("|"):
            assert len(set(readings(text))) > 1, text
        assert readings("2026-10-25 02:30") == readings("2026-10-25 02:30 CEST") + readings("2026-10-25 02:30 CET")


def test_other_text_is_refused():
    texts = (
        "|0314|03.14|+1h|-1h ago|1M|1 month ago|5ms|daily|2026年|2026-12|2026-02-30|24:00|13:00 am|03:14.5|"
        "03:14-03:20|03:14 04:14|yesterday 2026-12-29|[ 1234.567890]|昨天晚上12点|两三分钟前|昨天下午|1²m|03:14 XYZ|1/2/26|"
        "Dec 29 -1h|Dec 29-03:14|2026-12-29 03:14-15|Dec 29 03 14|yesterday-03:14|yesterday 03:14-03:20|03:00-04:00|"
        "昨晚1点|昨晚12点|last night|last night 1am|last night at 12|this morning 9pm|3 noon|noon 13:00|midnight 03:00|"
        "Tuesday|Tuesday 03:14 2026|"
        "last Friday Dec 25|yesterday Friday|next Friday 17:00|Friday night|179818920000|last 17:00"
    )
    for text in texts.split("|"):
        with pytest.raises(ValueError, match="invalid time"):
            pytest.fail(f"{text} is read as {parse_time(text, NOW)}")


def test_only_a_plain_number_is_a_revision():
    assert [*map(parse_revision, ("314", "1_000", "2026_12_29", "03_14", "007"))] == [314, 1000, None, None, None]
    numbers = ("1769829247123", "1_769_829_247_123", "1000000000023", "1769829247")
    assert [*map(parse_revision, numbers)] == [None, 1769829247123, 1000000000023, 1769829247]
    with pytest.raises(AmbiguousTime, match="03:14 for the time or 314 for the revision"):
        parse_revision("０３１４")


@pytest.mark.parametrize("name", ["Asia/Shanghai", "Europe/Dublin", "America/Chicago", "Australia/Lord_Howe"])
def test_fuzzed_times_are_never_misread(name):
    rng = random.Random(name)
    with local_zone(name) as zone:
        hours = range(int(NOW) - 365 * 86400, int(NOW), 3600)
        changes = [at for at in hours if time.localtime(at).tm_gmtoff != time.localtime(at - 3600).tm_gmtoff]
        for _ in range(500):
            meant = rng.choice([*changes, rng.choice(hours)]) + rng.randrange(-7200, 7200)
            form, now = rng.choice(FORMATS), meant + rng.randrange(360 * 86400)
            text = datetime.fromtimestamp(meant, zone).strftime(form.replace("%s", str(meant)))
            found = readings(text, now)
            assert meant in found, text
            assert len(found) == 1 or "%z" not in form.lower(), text
            at = rng.randrange(len(text))
            damaged = text[:at] + rng.choice([*"019 -+:./TZ年点\0٣", "", "9999"]) + text[at + rng.randrange(4) :]
            try:
                parse_time(damaged, now)
            except ValueError as err:
                assert repr(damaged) in str(err)  # noqa: PT017 - either outcome is right


def test_the_number_of_entries_between_bases_is_checked_and_reaches_the_nodes(tmp_path):
    def settings(text):
        return load(tmp_path, f"{HOSTS}backups:\n  archive:\n    every: 1m\n    base_after: {text}\n").backups

    for text, count in {"0": 0, "200_000": 200_000}.items():
        assert backup_section.to_entry(settings(text))["archive"]["base_after"] == count
    for text in ("-1", "6", "6h", "500k", "500,000", "500.000", "true", "off"):
        assert "base_after" in settings(text).problem


def test_schedules_are_written_in_forms_that_earlier_releases_read(tmp_path):
    section = "{every: '@daily', at: '03:30 +08:00', archive: {every: 15min, keep: 2 weeks}}"
    entry = backup_section.to_entry(load(tmp_path, f"{HOSTS}backups: {section}\n").backups)
    assert entry == {"name": "prod", "every": "1d", "at": "19:30 UTC", "archive": {"every": "15m", "keep": "14d"}}
    with pytest.raises(UsageError, match="in quotes"):
        load(tmp_path, f"{HOSTS}backups:\n  every: @daily\n")
    assert backups.parse_retention_period("90min") == 5400
    with pytest.raises(ValueError, match="minutes or months"):
        backups.parse_retention_period("６ｍ")
