"""The fleet's table, on a terminal and in a pipe."""

import io
import shlex
import sys
from dataclasses import replace

import pytest

from requorum.cli.fleet import rows
from requorum.cli.fleet.output import print_table
from requorum.cli.terminal import console, text

from .sample_reports import NOW, hostile, report, row


@pytest.fixture
def printed(monkeypatch):
    """``printed(report, columns)`` returns the raw output on a terminal, or in a pipe if ``columns`` is 0."""

    def run(fleet_report, columns=0, *, wide=False):
        stream = io.StringIO()
        stream.isatty = lambda: bool(columns)
        monkeypatch.setenv("TERM", "dumb")
        monkeypatch.setenv("COLUMNS", str(columns or 80))
        monkeypatch.setattr(sys, "stdout", stream)
        print_table(fleet_report, wide=wide)
        return stream.getvalue()

    return run


@pytest.mark.parametrize("columns", [40, 80, 120])
@pytest.mark.parametrize("command", ["status", "check"])
def test_table_fits_and_keeps_summaries_and_commands_whole(printed, columns, command):
    words = ["requorum", "recover", "-i", "/srv/my sites/berlin/a.yaml", "--private-key", "/home/ops/.ssh/fleet"] * 2
    summary = "rebuild from the disk of m1, which loses at most 17 writes since the last restore of this cluster"
    worst = row("berlin-payments", "needs-approval", summary, next_command=shlex.join(words))
    output = printed(report(worst, row("北京"), row("n" * 9), command=command), columns)
    assert max(map(text.width, output.splitlines())) <= columns
    assert summary in " ".join(output.split())
    assert shlex.split(output.partition("next:")[2].replace("\\\n", "").splitlines()[0]) == words


def test_columns_align_after_wide_characters(printed):
    assert printed(report(row("北京机房", "down", "no leader"), row("a"))).splitlines()[:4] == [
        "cluster   state  check  backup  summary",
        "北京机房  down   3 h    never   no leader",
        "  next: requorum fleet approve '北京机房'",
        "a         ok     3 h    never   healthy",
    ]


def test_only_a_terminal_omits_rows_and_only_those_that_are_ok(printed):
    large = report(*(row(f"site-{number}", "down" if number < 30 else "ok") for number in range(200)))

    def count(output):
        return sum(line.startswith("site-") for line in output.splitlines())

    short = printed(large, 80)
    assert (count(short), count(printed(large)), count(printed(large, 80, wide=True))) == (30, 200, 200)
    assert "170 more" in short
    assert "30 down, 170 ok\ndown: site-0" in short


def test_warnings_of_a_recovery_need_no_wide_output(printed):
    recovered = row("a", "recovered")
    result = replace(recovered.results[0], operation="recover", details=("m3 stays fenced",))
    assert "m3 stays fenced" in printed(report(replace(recovered, results=(result,)), command="recover"))


def test_status_shows_the_latest_hint_and_dates_older_results(printed):
    latest = row("a", "failed", text="new advice")
    old = replace(latest.results[0], summary="disk full", hint="old advice", finished="2026-03-01T12:00:00Z")
    output = printed(report(replace(latest, results=(old, *latest.results))), wide=True)
    assert "hint: new advice" in output
    assert "disk full (age: 3 days)" in output


@pytest.mark.parametrize("columns", [0, 80])
def test_control_characters_never_reach_the_terminal(printed, columns):
    output = printed(hostile(), columns, wide=True)
    assert output.replace("\n", "").isprintable()
    assert console.printable("\r\nforged") in output


@pytest.mark.parametrize(
    ("time", "age"),
    [
        ("", "never"),
        ("x", "unknown"),
        ("2026-03-01T12:00:00Z", "3 days"),
        ("2026-03-04T12:00:02Z", "0 s"),
        ("2027-01-01T00:00:00Z", "future"),
    ],
)
def test_age(time, age):
    assert rows.age(time, NOW) == age
