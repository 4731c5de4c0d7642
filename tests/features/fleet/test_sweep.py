"""Checks, surveys and backups of a fleet, and continuing them after an interruption."""

import os
import shlex
import signal
import socket
import time
from dataclasses import replace
from urllib.parse import urlsplit

import pytest

from requorum.features.fleet import results
from requorum.features.fleet.engine import Task
from requorum.features.fleet.local.records import DirectoryRecords
from requorum.features.fleet.tasks.perform import perform
from requorum.features.fleet.workflows import batches
from requorum.features.fleet.workflows.sweep import sweep
from requorum.operations.hosts import HostSelection
from tests.cli.process import Requorum, wait_until
from tests.features.fleet import clusters
from tests.features.fleet.stored import put, scope_of


def interrupted_check(root, age=60, **fields):
    scope = scope_of(root, "a", "b")
    batch = replace(batches.new(), started=time.time() - age, **fields)
    batches.save(scope, "check", batch)
    put(scope, "check", "ok", batch=batch.id)
    return scope


@pytest.mark.slow
def test_interrupted_command_continues_once(tmp_path):
    scope = interrupted_check(tmp_path)
    report = sweep(scope, "check", timeout=0, wait=0, restart=False)
    assert [(row.name, row.exit_code) for row in report.clusters] == [("b", 2), ("a", 0)]
    assert report.clusters[1].summary.endswith(" ago: ok")
    assert "--restart" in report.notes[0]
    assert batches.unfinished(scope, "check", 3600) is None


@pytest.mark.slow
@pytest.mark.parametrize("cause", ["restart", "old", "short period", "recovered", "down", "complete", "detached"])
def test_outdated_results_are_not_kept(tmp_path, cause):
    scope = interrupted_check(tmp_path, 4000 if cause == "old" else 60, detached=cause == "detached")
    if cause == "short period":
        scope = replace(scope, fleet=replace(scope.fleet, check_every=60))
    elif cause == "recovered":
        put(scope, "recover", "recovered")
    elif cause == "down":
        put(scope, "survey", "down")
    elif cause == "complete":
        put(scope, "check", "ok", index=1, batch=batches.unfinished(scope, "check", 3600).id)
    report = sweep(scope, "check", timeout=0, wait=0, restart=cause == "restart")
    assert [row.exit_code for row in report.clusters] == [2, 2]


@pytest.mark.parametrize(("state", "batch", "code"), [("down", "b1", 1), ("ok", "b0", 2), ("unreachable", "b1", 2)])
def test_task_is_repeated_unless_its_batch_completed_it(tmp_path, state, batch, code):
    scope = scope_of(tmp_path, "a")
    put(scope, "check", state, batch=batch)
    task = Task(operation="check", cluster=scope.clusters[0], batch="b1")
    result = perform(task, scope.engine.records, HostSelection(), print, bool)
    assert result.exit_code == code
    assert results.load(scope.engine.records, "check", "a") == result


def test_task_runs_when_its_result_cannot_be_saved(tmp_path):
    (tmp_path / "file").touch()
    task = Task(operation="check", cluster=scope_of(tmp_path, "a").clusters[0], batch="b1")
    result = perform(task, DirectoryRecords(tmp_path / "file"), HostSelection(), print, bool)
    assert result.code == "usage"
    assert "was not saved" in result.summary


@pytest.fixture
def fleet(tmp_path, etcd_dir):
    with clusters.running(tmp_path, etcd_dir, 2) as running:
        yield running


@pytest.fixture
def requorum(tmp_path, fleet):
    (tmp_path / "state").mkdir()
    return Requorum(tmp_path / "state", {"REQUORUM_FLEET": str(fleet.path)})


def rows(requorum, *words, code):
    return requorum.json("fleet", *words, code=code, answers=True)["clusters"]


@pytest.mark.slow
def test_dead_cluster_comes_first_and_other_backups_count(fleet, requorum):
    requorum("backup", "create", "-i", fleet.clusters["c1"].inventory, "--no-verify", code=0)
    fleet.clusters["c2"].kill()
    for command in ("check", "survey", "status"):
        dead, live = rows(requorum, command, code=1)
        assert (dead["name"], dead["state"], dead["overdue"]) == ("c2", "down", ["backup"])
        assert dead["next_command"].startswith("requorum fleet recover c2")
        assert (live["state"], live["overdue"]) == ("ok" if command == "survey" else "warning", [])
    requorum(*shlex.split(live["next_command"])[1:], code=3, answers=True)


@pytest.mark.slow
def test_unnamed_inventories_in_one_directory_keep_separate_backups(tmp_path, fleet, requorum):
    flat = tmp_path / "flat"
    flat.mkdir()
    for name, cluster in fleet.clusters.items():
        text = cluster.inventory.read_text().replace(f"cluster: {name}\n", "backups: {keep: {last: 1}}\n")
        (flat / f"{name}.yaml").write_text(text)
    fleet.path.write_text("clusters: [flat/*.yaml]\n")
    rows(requorum, "backup", code=0)
    fleet.cut_power()
    for cluster in fleet.clusters.values():
        cluster.start()
    rows(requorum, "backup", code=0)
    stored = sorted((requorum.state / "backups").glob("*/*/manifest.json"))
    assert [path.parts[-3].rpartition("-")[0] for path in stored] == ["flat-c1", "flat-c2"]
    lost = fleet.clusters["c2"]
    lost.kill()
    lost.data.rename(tmp_path / "lost")
    sources = requorum.json("survey", "-i", flat / "c2.yaml")["verdict"]["sources"]
    assert stored[1].parent.name in sources[0]["id"]


@pytest.mark.slow
def test_two_clusters_never_share_a_name_in_a_store(tmp_path, fleet, requorum):
    for cluster in fleet.clusters.values():
        with cluster.inventory.open("a") as file:
            file.write(f"backups: {{name: same, stores: [{tmp_path / 'store'}]}}\n")
    refused, stored = rows(requorum, "backup", code=4)
    assert refused["results"][0]["code"] == "store-other-cluster"
    assert (bool(refused["last_backup"]), bool(stored["last_backup"])) == (False, True)


@pytest.mark.slow
def test_fenced_cluster_gets_the_same_step_as_from_a_survey(fleet, requorum):
    """A recovery takes over a manual fence. The row reports the fence."""
    fleet.cut_power()
    fenced = fleet.clusters["c1"]
    requorum("fence", "-i", fenced.inventory, *fenced.yes, code=0)
    for command in ("check", "survey"):
        (row,) = rows(requorum, command, "c1", code=1)
        assert row["next_command"].startswith("requorum fleet recover c1")
        assert "fenced manually" in row["summary"]


@pytest.mark.slow
@pytest.mark.parametrize("operation", ["check", "backup"])
def test_killed_command_continues_without_repeating_work(fleet, requorum, operation):
    with fleet.path.open("w") as file:
        file.write("clusters: [c1/inventory.yaml, c2/inventory.yaml, {inventory: c2/inventory.yaml, name: copy}]")
    command = requorum.start("fleet", operation, "-j", 1)
    wait_until(lambda: [*requorum.state.glob(f"fleets/*/claims/c2-*.{operation}")], "the second task has started", 120)
    os.kill(command.pid, signal.SIGKILL)
    requorum.end(command, code=-9, answers=True)
    killed = time.time()
    listed = rows(requorum, operation, code=1 if operation == "check" else (0, 3))
    duplicates = {row["name"] for row in listed if "the same cluster as" in row["summary"]}
    assert duplicates == ({"c2", "copy"} if operation == "check" else set())
    found = {row["name"]: row["results"][0] for row in listed}
    assert {result["exit_code"] for result in found.values()} <= {0, 3}
    assert results.seconds(found["c1"]["finished"]) < killed
    assert len({result["batch"] for result in found.values()}) == 1
    assert len([*requorum.state.glob("backups/*/*/manifest.json")]) == (3 if operation == "backup" else 0)


@pytest.mark.slow
def test_cluster_that_was_shut_down_says_so_and_stays_down_after_a_backup(fleet, requorum):
    stopped = fleet.clusters["c1"]
    words = ("shutdown", "-i", stopped.inventory, "--yes")
    requorum(*words, *requorum(*words, code=4).hint.split("`")[1].split(), code=(0, 3))
    for command in ("check", "survey"):
        (row,) = rows(requorum, command, "c1", code=1)
        assert row["summary"].startswith("shut down by ")
        assert row["next_command"] == f"requorum startup -i {stopped.inventory}"
    assert rows(requorum, "backup", "c1", code=1)[0]["next_command"].startswith("requorum fleet check c1")
    assert rows(requorum, "status", "c1", code=1)[0]["state"] == "down"


@pytest.mark.slow
def test_survey_names_a_host_fault_and_its_fix(fleet, requorum):
    cluster = fleet.clusters["c1"]
    cluster.kill()
    with socket.create_server(("127.0.0.1", urlsplit(cluster.members[0].peer_url).port)):
        (row,) = rows(requorum, "survey", "c1", code=1)
    (result,) = row["results"]
    assert (result["cause"], "is in use by" in row["summary"], "kill" in result["hint"]) == ("port-in-use", True, True)


def test_backups_that_outlived_their_command_are_not_repeated(tmp_path):
    scope, batch = scope_of(tmp_path, "a"), batches.new()
    batches.save(scope, "backup", batch)
    put(scope, "backup", "ok", batch=batch.id)
    assert sweep(scope, "backup", timeout=0, wait=0, restart=False).exit_code == 0
    assert batches.unfinished(scope, "backup", 3600) is None
