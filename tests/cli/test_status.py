"""``status`` lists what runs have left on the hosts, and its commands clear it."""

import json
import shlex
import shutil
import signal
from dataclasses import replace

import pytest

from requorum.operations.support.blockers import run_age

from . import clusters, history
from .process import finding_codes


@pytest.fixture
def elsewhere(requorum, tmp_path):
    """requorum with an empty state directory."""
    (tmp_path / "elsewhere").mkdir()
    return replace(requorum, state=tmp_path / "elsewhere")


def confirming(requorum, cluster):
    return "--yes", "--confirm", requorum.json("survey", "-i", cluster.inventory)["verdict"]["cluster"]


def items(requorum, cluster):
    return requorum.json("status", "-i", cluster.inventory)["items"]


def kinds(listed):
    return {item["kind"] for item in listed}


def words(item):
    program, *rest = shlex.split(item["command"])
    assert program == "requorum"
    return rest


def test_nothing_is_listed_where_no_run_has_been(requorum, three):
    assert requorum.json("status", "-i", three.inventory) | {"cluster": ""} == {
        "schema": "requorum/Status/v1",
        "cluster": "",
        "items": [],
        "unreachable": [],
        "next": [],
    }
    assert not list(three.root.glob("**/*.requorum"))


@pytest.mark.slow
def test_a_manual_fence_is_listed_until_its_command_lifts_it(requorum, elsewhere, three):
    requorum("fence", "-i", three.inventory, code=0)
    listed = items(elsewhere, three)
    assert [item["kind"] for item in listed] == ["fence"] * 3
    assert all(item["age_seconds"] >= 0 for item in listed)
    assert len(elsewhere("status", "-i", three.inventory, code=0).out.splitlines()) == 2
    assert "fence-left" in finding_codes(elsewhere.json("check", "-i", three.inventory, code=1, answers=True), "danger")
    elsewhere(*words(listed[0]), code=0)
    assert items(elsewhere, three) == []


@pytest.mark.etcd
@pytest.mark.slow
def test_a_rollback_names_the_manual_fence_that_it_restored(requorum, one):
    yes, options = confirming(requorum, one), ("-i", one.inventory)
    requorum("fence", *options, code=0)
    requorum.killed_at("done", "fence", 1, "recover", *options, *yes)
    assert requorum.json("rollback", requorum.run_name(), *options, *yes)["fenced_by_hand"] == [one.first.name]
    assert "fence" in kinds(items(requorum, one))


def test_an_unreadable_lock_is_listed(requorum, one):
    path = one.data.with_name(f"{one.data.name}.requorum") / "lock.json"
    path.parent.mkdir()
    path.write_text("{")
    (item,) = items(requorum, one)
    assert (item["kind"], item["command"]) == ("lock", f"rm {path}")


@pytest.mark.slow
def test_a_lock_of_a_forgotten_run_is_lifted_by_name(requorum, three):
    data = three.data
    path = data.with_name(f"{data.name}.requorum") / "lock.json"
    path.parent.mkdir()
    path.write_text(json.dumps({"run": "20260101-000000-abcd", "pid": 1, "holder": "ann@gone"}))
    (item,) = items(requorum, three)
    assert words(item)[:4] == ["fence", "--lift", "--run", "20260101-000000-abcd"]
    assert "lock-left" in finding_codes(requorum.json("check", "-i", three.inventory, code=1, answers=True))
    requorum(*words(item), code=0)
    assert items(requorum, three) == []
    requorum.fails("usage", "fence", "--run", "x", "-i", three.inventory, code=2)


@pytest.mark.etcd
def test_the_listed_commands_finish_and_clean_up_an_interrupted_run(requorum, elsewhere, one):
    one.wal.unlink()
    yes = confirming(requorum, one)
    child = requorum.stopped_at("done", "fence", 1, "recover", "-i", one.inventory, *yes)
    run = requorum.run_name()
    assert {(item["live"], item["command"]) for item in items(elsewhere, one)} == {(True, "")}
    assert "fence-left" not in finding_codes(elsewhere.json("check", "-i", one.inventory, code=1, answers=True))

    child.send_signal(signal.SIGKILL)
    child.wait()
    listed = items(elsewhere, one)
    assert [item["kind"] for item in listed] == ["unfinished-run", "fence", "lock", "set-aside", "run-files"]
    assert {item["run"] for item in listed} == {run}
    assert not list(elsewhere.state.glob("runs/*"))
    assert run in elsewhere("survey", "-i", one.inventory, code=0).out.splitlines()[0]
    assert not elsewhere.fails("locked", "recover", "-i", one.inventory, *yes, code=8).out
    elsewhere.fails("run-unfinished", "fence", "--lift", "--run", run, "-i", one.inventory)
    checked = elsewhere.json("check", "-i", one.inventory, code=1, answers=True)
    assert {"fence-left", "run-unfinished"} <= set(finding_codes(checked, "danger"))

    elsewhere(*words(listed[0]), *yes, code=(0, 3))
    listed = items(requorum, one)
    assert kinds(listed) == {"set-aside", "snapshot", "run-files"}
    kept = {*one.root.glob(f"**/*.requorum-{run}")}
    assert kept
    assert set(map(str, kept)) <= {path for item in listed for path in item["paths"]}
    (proven,) = [item for item in listed if item["paths"][0].endswith("/proven.db")]
    assert proven["size"] == next(one.root.glob("**/proven.db")).stat().st_size
    (record,) = requorum.json("survey", "-i", one.inventory)["survey"]["members"][0]["around"]["runs"]
    assert record["rebuilt_cluster_id"]
    assert record["source_revision"] == one.revision() - 10**9

    requorum(*words(proven), *yes, "--delete-newer-data", code=0)  # without the WAL, the loss is unknown
    assert items(requorum, one) == []


@pytest.mark.etcd
@pytest.mark.slow
def test_a_run_is_resumed_with_the_inventory_of_the_current_directory(requorum, elsewhere, one):
    yes = confirming(requorum, one)
    requorum.killed_at("done", "fence", 1, "recover", "-i", one.inventory, *yes)
    shutil.copy(one.inventory, elsewhere.state / "requorum.yaml")
    first = elsewhere.json("status")["items"][0]
    assert words(first) == ["resume", requorum.run_name()]
    elsewhere(*words(first), *yes, code=(0, 3))


@pytest.mark.parametrize("run", ["", "manual", "99991231-235959-abcd", "20261399-000000-abcd"])
def test_a_name_without_a_past_time_has_no_age(run):
    assert run_age(run) is None


@pytest.mark.etcd
@pytest.mark.slow
def test_no_cleanup_is_suggested_until_the_cluster_has_a_leader(requorum, one):
    def suggested(command):
        return [step["argv"][1] for step in requorum.json(command, "-i", one.inventory)["next"]]

    clusters.corrupt_wal(one.first)
    run = history.recover(requorum, one)
    assert suggested("status") == ["cleanup"]
    assert requorum.json("rollback", run.name, *run.yes)["running"] == []
    assert suggested("status") == suggested("survey")[:1] == ["recover"]
    (command,) = {tuple(words(item)) for item in items(requorum, one)}
    requorum(*command, *run.yes, code=(0, 3))
    assert set(suggested("status")) == {"cleanup"}
