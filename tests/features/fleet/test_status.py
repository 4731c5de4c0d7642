"""Stored results, and the table and status that are built from them."""

import json
import pickle
import subprocess
import sys
from dataclasses import replace

import pytest

from requorum.cli.fleet import output
from requorum.features.fleet import results
from requorum.features.fleet.engine import Task
from requorum.features.fleet.local import records
from requorum.features.fleet.workflows import table
from requorum.features.fleet.workflows.status import status
from tests.features.fleet.stored import ago, put, scope_of

HOLD_CLAIM = """
import pickle, sys
claim, *args = pickle.load(sys.stdin.buffer)
print(claim(*args), flush=True)
sys.stdin.read()
"""


@pytest.fixture
def scope(tmp_path):
    return scope_of(tmp_path, "a", check_every=0, backup_every=0)


@pytest.mark.parametrize(
    ("history", "state"),
    [
        ("", "warning"),
        ("check:ok survey:down", "down"),
        ("check:down survey:ok", "ok"),
        ("check:critical survey:ok", "critical"),
        ("check:warning plan:ok", "warning"),
        ("check:down plan:needs-approval recover:recovered", "recovered"),
        ("recover:recovered check:down", "down"),
        ("plan:needs-approval check:down backup:failed", "needs-approval"),
        ("plan:needs-approval check:ok", "ok"),
        ("recover:unfinished check:down survey:unreachable", "unfinished"),
        ("recover:unfinished check:ok", "ok"),
        ("backup:failed check:ok", "failed"),
        ("check:critical backup:ok", "critical"),
        ("backup:ok check:down", "down"),
        ("check:down backup:ok", "warning"),
        ("check:ok backup:warning", "warning"),
        ("check:ok check:running", "failed"),
        ("check:down recover:running", "unfinished"),
    ],
)
def test_newer_results_win_unless_they_say_less(scope, history, state):
    for position, event in enumerate(history.split()):
        put(scope, *event.split(":"), hours=5 - position)
    (row,) = status(scope).clusters
    assert row.state == state
    assert bool(row.next_command) == bool(row.exit_code) == (state not in ("ok", "recovered"))


def test_plan_from_an_earlier_outage_is_not_offered(scope):
    put(scope, "plan", "needs-approval", 100)
    put(scope, "check", "down")
    assert status(scope).clusters[0].state == "down"


@pytest.mark.parametrize(("operation", "state", "code"), [("check", "down", 1), ("recover", "running", 3)])
def test_running_task_does_not_make_a_dead_cluster_pass(scope, operation, state, code):
    put(scope, "check", "down", 1)
    for _ in range(2):
        put(scope, operation, "running")
    with subprocess.Popen([sys.executable, "-c", HOLD_CLAIM], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as worker:
        task = Task(operation=operation, cluster=scope.clusters[0], batch="earlier")
        pickle.dump((records.claim, scope.engine.records.directory, task), worker.stdin)
        worker.stdin.flush()
        assert worker.stdout.readline() == b"True\n"
        report = status(scope)
    assert (report.clusters[0].state, report.exit_code) == (state, code)


@pytest.mark.parametrize(("hours", "overdue"), [(47, ()), (49, ("backup",)), (None, ("backup",)), (-99, ("backup",))])
def test_backup_is_overdue_after_two_periods(tmp_path, hours, overdue):
    scope = scope_of(tmp_path, "a")
    put(scope, "check", "ok")
    if hours:
        put(scope, "backup", "ok", hours)
    (row,) = status(scope).clusters
    assert row.overdue == overdue
    assert (row.exit_code, row.next_command) == ((3, "requorum fleet backup a") if overdue else (0, ""))


def test_backup_seen_by_a_check_counts_until_a_check_misses_it(tmp_path):
    scope = scope_of(tmp_path, "a")
    put(scope, "backup", "failed", 3)
    put(scope, "check", "ok", 1, backup_seen=ago(2))
    assert status(scope).exit_code == 0
    put(scope, "check", "unreachable")
    assert status(scope).clusters[0].overdue == ()
    put(scope, "check", "ok")
    assert status(scope).clusters[0].overdue == ("backup",)


@pytest.mark.parametrize(
    "damage",
    [
        b"",
        b"[]",
        b"\xff",
        {"schema": "requorum/FleetResult/v2"},
        {"finished": "x"},
        {"cluster": "b"},
        {"exit_code": 256},
    ],
)
def test_unreadable_record_costs_only_its_row(tmp_path, damage):
    scope = scope_of(tmp_path, "a", "b", backup_every=0)
    records = scope.engine.records
    for index in range(2):
        put(scope, "check", "ok", index=index)
    if isinstance(damage, dict):
        damage = json.dumps(json.loads(records.read("check", "a")) | damage).encode()
    records.write("check", "a", damage)
    assert [row.state for row in status(scope).clusters] == ["failed", "ok"]
    put(scope, "check", "ok")
    assert status(scope).exit_code == 0


def test_text_from_hosts_is_bounded(scope):
    stored = put(scope, "check", "warning", details=("\x1b[2J\udcff\n" * 999,) * 99)
    assert [len(stored.details), len(stored.details[0])] == [results.MAX_DETAILS, results.MAX_TEXT]
    assert stored.details[0].isprintable()
    assert results.load(scope.engine.records, "check", "a") == stored


def test_rows_are_worst_first_and_no_warning_hides_a_failure(tmp_path):
    scope = scope_of(tmp_path, "a", "b", "c")
    found = [put(scope, "check", state, index=index) for index, state in enumerate(("ok", "warning", "unreachable"))]
    report = table.report(scope, "check", found)
    assert ([row.name for row in report.clusters], report.exit_code) == (["c", "b", "a"], 5)
    assert table.report(scope, "check", [replace(found[0], exit_code=1), found[1]]).exit_code == 1


def test_suggested_commands_select_the_same_cluster(tmp_path):
    scope = scope_of(tmp_path, "-a b")
    cluster = replace(scope.clusters[0], select="events")
    scope = replace(scope, clusters=(cluster,), args=("-f", "f.yaml", "-n", "jobs", "-u", "ops"))
    hint = "run `requorum survey`, `requorum history live` or `requorum help`"
    result = put(scope, "plan", "needs-approval", hint=hint)
    result = replace(result, summary=hint, details=(hint,))
    (row,) = output.with_options(table.report(scope, "recover", [result]), scope).clusters
    assert row.next_command == "requorum fleet approve -f f.yaml -n jobs -u ops -- '-a b'"
    assert (row.next[0].purpose, row.next[0].can_lose_data) == ("run the plan that was saved for one cluster", True)
    hosts = f"-i {cluster.inventory} --cluster events -u ops"
    assert row.results[0].hint == f"run `requorum survey {hosts}`, `requorum history live {hosts}` or `requorum help`"
    assert row.summary == row.results[0].summary == row.results[0].details[0] == row.results[0].hint


def test_a_failing_archiver_is_a_warning_until_it_ships_again(tmp_path):
    scope = scope_of(tmp_path, "a", backup_every=0)
    put(scope, "check", "ok", 2, archive="shipped", archive_lag=1)
    for state, expected in (("failed", ("warning", "requorum fleet archive a")), ("ok", ("ok", ""))):
        put(scope, "archive", state, 1)
        (row,) = status(scope).clusters
        assert (row.state, row.next_command) == expected
