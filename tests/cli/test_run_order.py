"""Runs are rolled back newest first."""

import json
import shutil
from dataclasses import replace

import pytest

from requorum.runs.history import run_order
from tests.plans.test_plan_regressions import REBUILD

from . import clusters, history

ANY_WRITES = ("--discard-writes", 10**10)


@pytest.mark.etcd
def test_an_old_run_is_not_rolled_back_underneath_a_later_one(requorum, one, tmp_path):
    """Also after the later run was cleaned up. Both are lossless, so their cleanups need no flag, in either order."""
    clusters.corrupt_wal(one.first)
    first = history.recover(requorum, one)
    second = history.rebuild_losslessly(requorum, one)
    plan = json.loads((requorum.state / "runs" / second.name / "plan.json").read_text())
    assert plan["earlier_runs"] == [first.name]
    revision, rollback = one.revision(), ("rollback", first.name, *first.yes, *ANY_WRITES)
    assert f"requorum rollback {second.name}" in requorum.fails("run-superseded", *rollback).hint

    requorum("cleanup", second.name, *second.yes, code=0)
    elsewhere = history.elsewhere(requorum, tmp_path / "elsewhere")
    refusal = elsewhere.json(*rollback, "-i", one.inventory, "--dry-run", code=4)["refusal"]
    assert (refusal["code"], second.name in refusal["message"]) == ("run-superseded", True)
    assert not list(elsewhere.state.glob("runs/*"))
    elsewhere("cleanup", first.name, "-i", one.inventory, *history.confirmation(requorum, one), code=0)
    assert one.revision() == revision


@pytest.mark.etcd
@pytest.mark.slow
def test_runs_are_rolled_back_newest_first(requorum, one):
    clusters.corrupt_wal(one.first)
    runs = [history.recover(requorum, one), history.rebuild_losslessly(requorum, one)]
    for run in reversed(runs):
        requorum("rollback", run.name, *run.yes, *ANY_WRITES, code=0)
    assert [row["state"] for row in requorum.json("runs")["runs"]] == ["rolled back"] * 2


@pytest.mark.etcd
@pytest.mark.slow
def test_a_later_run_counts_without_its_plan(requorum, one):
    """A start as is keeps the cluster id, so only its journal shows it."""
    clusters.corrupt_wal(one.first)
    first = history.recover(requorum, one)
    history.stop(one)
    second = history.recover(requorum, one)
    shutil.rmtree(requorum.state / "runs" / second.name)
    (one.root / "m1" / "data.requorum" / second.name / "plan.json").write_text("{")
    assert second.name in requorum.fails("run-superseded", "rollback", first.name, *first.yes, *ANY_WRITES).err


@pytest.mark.etcd
@pytest.mark.slow
def test_the_cluster_id_shows_a_later_run_that_left_no_trace(requorum, one):
    clusters.corrupt_wal(one.first)
    first = history.recover(requorum, one)
    history.forget(requorum, one, history.rebuild_losslessly(requorum, one))
    rollback = ("rollback", first.name, *first.yes, *ANY_WRITES)
    requorum.fails("run-superseded", *rollback)
    history.stop(one)
    requorum.fails("run-superseded", *rollback)
    requorum.fails("newer-data", "cleanup", first.name, *first.yes)


@pytest.mark.etcd
@pytest.mark.slow
def test_a_member_id_shows_a_replacement_that_left_no_trace(requorum, three):
    first = history.recover(requorum, three)
    shutil.rmtree(three.members[2].data_dir / "member" / "wal")
    history.stop(replace(three, members=three.members[2:]))
    replaced = requorum.json("member", "replace", "m3", "-i", three.inventory, *first.yes, code=(0, 3))
    history.forget(requorum, three, history.Run(replaced["run"], first.yes))
    requorum.fails("run-superseded", "rollback", first.name, *first.yes, *ANY_WRITES)


@pytest.mark.etcd
@pytest.mark.slow
@pytest.mark.parametrize("trace", ["the later run", "only its cluster id"])
def test_an_unfinished_run_is_superseded_too(requorum, one, trace):
    """Its lock was moved away by hand. It can no longer be rolled back, so cleanup ends it."""
    clusters.corrupt_wal(one.first)
    requorum.killed_at("done", "prove", 1, "recover", "-i", one.inventory, *one.yes)
    first, lock = requorum.run_name(), one.root / "m1" / "data.requorum" / "lock.json"
    lock.rename(one.root / "lock.json")
    second = history.rebuild_losslessly(requorum, one)
    if trace == "only its cluster id":
        history.forget(requorum, one, second)
        (one.root / "lock.json").rename(lock)
    keys = history.write(one, "later", 3)
    assert (
        f"requorum cleanup {first}" in requorum.fails("run-superseded", "rollback", first, *one.yes, *ANY_WRITES).hint
    )
    requorum.fails("newer-data", "cleanup", first, *one.yes)
    requorum("cleanup", first, *one.yes, "--delete-newer-data", code=0)
    assert not lock.exists()
    assert keys <= history.served(one)


def test_the_clock_only_orders_plans_that_do_not_list_each_other():
    old = replace(REBUILD, run="old", made="2026-01-02T00:00:00+00:00")
    new = replace(REBUILD, run="new", made="2023-01-01T00:00:00+00:00", earlier_runs=("old",))
    assert (run_order.is_later(new, old), run_order.is_later(old, new)) == (True, False)
    assert run_order.is_later(old, replace(new, earlier_runs=()))
