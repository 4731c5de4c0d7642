"""Runs are rolled back newest first."""

import json
from dataclasses import replace

import pytest

from requorum.hosts import processes
from requorum.run import order
from tests.unit.test_weaker import REBUILD


def crash_and_recover(requorum, one):
    """Stop the member, delete its WAL, and rebuild. Return the run, and the words that confirm it."""
    processes.stop_holders([one.data])
    one.wal.unlink()
    yes = ("--yes", "--confirm", requorum.json("survey", "-i", one.inventory)["verdict"]["cluster"])
    return requorum.json("recover", "-i", one.inventory, *yes, code=(0, 3))["run"], yes


@pytest.mark.etcd
def test_an_old_run_is_not_rolled_back_underneath_a_later_one(requorum, one, tmp_path):
    first, first_yes = crash_and_recover(requorum, one)
    second, second_yes = crash_and_recover(requorum, one)
    plan = json.loads((requorum.state / "runs" / second / "plan.json").read_text())
    assert plan["earlier_runs"] == [first]
    revision, back = one.revision(), ("rollback", first, *first_yes, "--discard-writes", 10**10)
    assert f"requorum rollback {second}" in requorum.fails("run-superseded", *back).hint

    requorum("cleanup", second, *second_yes, code=0)
    elsewhere = replace(requorum, state=tmp_path / "elsewhere")
    elsewhere.state.mkdir()
    assert second in elsewhere.fails("run-superseded", *back, "-i", one.inventory).err
    assert one.revision() == revision


@pytest.mark.etcd
@pytest.mark.slow
def test_runs_are_rolled_back_newest_first(requorum, one):
    runs = [crash_and_recover(requorum, one) for _ in range(2)]
    for run, yes in reversed(runs):
        requorum("rollback", run, *yes, "--discard-writes", 10**10, code=0)
    assert [row["state"] for row in requorum.json("runs")["runs"]] == ["rolled back"] * 2


def test_the_clock_only_orders_plans_that_do_not_list_each_other():
    old = replace(REBUILD, run="old", made="2026-01-02T00:00:00+00:00")
    new = replace(REBUILD, run="new", made="2023-01-01T00:00:00+00:00", earlier_runs=("old",))
    assert (order.is_later(new, old), order.is_later(old, new)) == (True, False)
    assert order.is_later(old, replace(new, earlier_runs=()))
