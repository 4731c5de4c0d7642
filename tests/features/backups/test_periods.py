"""A schedule with a time of day, and the test of the stores."""

import datetime
import os
import subprocess
import zoneinfo
from pathlib import Path

import pytest

from lab.machines import rootfs
from requorum.features.backups import due
from requorum.features.backups.schedule import environment, units
from requorum.inventory import backup_section
from requorum.inventory.backups import parse_time_of_day
from requorum.inventory.fields import Field
from tests.cli.process import Requorum
from tests.features.backups import stored

YEAR = datetime.datetime(2026, 1, 1, tzinfo=datetime.UTC).timestamp()


@pytest.mark.parametrize("text", ["03:30", "2:30 Europe/Berlin", "23:45 Australia/Lord_Howe"])
@pytest.mark.parametrize("hours", [6, 24, 168])
def test_periods_start_at_the_time_of_day_all_year(text, hours):
    at, times = parse_time_of_day(text), range(int(YEAR), int(YEAR) + 364 * 86400, 1700)
    starts = [due.period_start(now, hours * 3600, at) for now in times]
    assert starts == sorted(starts)
    assert all(0 <= now - start < (hours + 1) * 3600 for now, start in zip(times, starts, strict=True))
    assert len(set(starts)) == 364 * 24 // hours + 1
    local = [datetime.datetime.fromtimestamp(start, zoneinfo.ZoneInfo(at.zone)) for start in set(starts)]
    late = [moment for moment in local if (moment.hour * 60 + moment.minute - at.minutes) % (min(hours, 24) * 60)]
    assert len(late) <= 1  # the clocks skip that time once a year


@pytest.mark.root
def test_systemd_accepts_the_calendar():
    rootfs.install_programs({"systemd-analyze": "systemd"})
    at = parse_time_of_day("23:58 Europe/Berlin")
    job = units.Job(paths=units.Paths("a"), argv=(), inventory="", every=8 * 3600, phase=0.5, digest="", at=at)
    value = units.timer_text(job).split("OnCalendar=")[2].partition("\n")[0]
    output = subprocess.run(["systemd-analyze", "calendar", value], capture_output=True, text=True, check=True).stdout
    assert "00,08,16:03:00 Europe/Berlin" in output


@pytest.mark.root
def test_the_timer_fires_on_the_day_that_skips_its_time():
    rootfs.install_programs({"systemd-analyze": "systemd"})
    at = parse_time_of_day("02:30 Europe/Berlin")
    job = units.Job(paths=units.Paths("a"), argv=(), inventory="", every=86400, phase=0, digest="", at=at)
    values = [part.partition("\n")[0] for part in units.timer_text(job).split("OnCalendar=")[1:]]
    argv = ["env", "TZ=UTC", "systemd-analyze", "calendar", "--base-time=2026-03-29 00:10 UTC", *values]
    assert "2026-03-29 01:30:00 UTC" in subprocess.run(argv, capture_output=True, text=True, check=True).stdout


@pytest.mark.parametrize(
    ("section", "problem"),
    [
        ({"at": 870}, "quotes"),
        ({"at": "24:00"}, "invalid time"),
        ({"at": "03:30 Mars/Base"}, "time zone"),
        ({"at": "03:30 Europe"}, "time zone"),
        ({"at": "03:30", "every": "5h"}, "divide a day"),
        ({"every": "03:30"}, "at:"),
        ({"every": "30 3 * * *"}, "at:"),
    ],
)
def test_mistakes_are_explained(tmp_path, section, problem):
    (error,) = backup_section.parse(Field(section, ("backups",)), tmp_path)[1]
    assert problem in f"{error} {error.hint}"


def test_a_time_alone_means_daily_and_reaches_the_nodes(tmp_path):
    settings = backup_section.parse(Field({"at": "3:30 Asia/Shanghai"}, ("backups",)), tmp_path)[0]
    assert backup_section.to_entry(settings) == {"every": "1d", "at": "03:30 Asia/Shanghai"}


def test_a_probe_leaves_no_object_and_names_the_store_that_fails(tmp_path):
    store, requorum = stored.directory_store(tmp_path / "store"), Requorum(tmp_path, in_process=True)
    stored.write(store, 1)
    before = store.objects()
    assert requorum.json("backup", "probe", "--store", store.url)["stores"][0]["empty"] is False
    (tmp_path / "file").write_text("")
    result = requorum("backup", "probe", "--store", store.url, "--store", tmp_path / "file/store", code=1)
    assert (f"{store.url} can be written" in result.out, "file/store" in result.err) == (True, True)
    assert store.objects() == before


def test_the_variables_can_come_from_a_pipe():
    reader, writer = os.pipe()
    with open(reader, "rb"):
        with open(writer, "w") as file:
            file.write("export AWS_ACCESS_KEY_ID=a\n")
        assert environment.read_file(Path(f"/dev/fd/{reader}")) == {"AWS_ACCESS_KEY_ID": "a"}
