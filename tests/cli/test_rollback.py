"""Previewing a rollback, counting the writes that it reverts, and undoing it."""

import json
import shlex
import shutil
from pathlib import Path

import pytest

from requorum.features.rehearsal import wreck

from . import clusters, history
from .process import finding_codes, warning_codes

pytestmark = pytest.mark.etcd


def leave_in_wal_only(cluster, prefix, count):
    """Write keys, stop the cluster, and revert each db to its state before the writes, as a power failure can."""
    history.stop(cluster)
    for member in cluster.members:
        shutil.copy(member.data_dir / "member/snap/db", member.directory / "db.before")
    cluster.start()
    keys = history.write(cluster, prefix, count)
    cluster.kill()
    for member in cluster.members:
        shutil.copy(member.directory / "db.before", member.data_dir / "member/snap/db")
    return keys


def run_files(requorum, cluster):
    return (
        wreck.fingerprint(requorum.state),
        wreck.fingerprint(cluster.root / "m1" / "data.requorum"),
        cluster.configs(),
    )


def bring_back(requorum, cluster, report):
    """Run the command that a rollback printed."""
    words = shlex.split(report["bring_back"])[1:]
    return requorum.json(*words, *history.confirmation(requorum, cluster), code=(0, 3))


def test_a_rollback_is_announced_counted_and_undone(requorum, one):
    """The recovery bumps the revision, and some of the later writes are only in the WAL."""
    run = history.restore_backup(requorum, one)
    keys = history.write(one, "applied", 7)
    before = run_files(requorum, one)
    preview = requorum.json("rollback", run.name, "--dry-run")
    assert (preview["set_aside_writes"], preview["writes_exact"], preview["refusal"]) == (len(keys), True, None)
    text = requorum("rollback", run.name, "--dry-run", code=0).out
    assert all(action["target"] in text for action in preview["actions"])
    assert run_files(requorum, one) == before

    keys |= leave_in_wal_only(one, "wal", 5)
    report = requorum.json(
        "rollback", run.name, "--yes", "--confirm", preview["cluster"], "--discard-writes", len(keys)
    )
    assert (report["set_aside_writes"], report["running"], report["stopped"]) == (len(keys), [], ["m1"])
    (kept,) = report["set_aside"]
    moved = [action["target"] for action in preview["actions"] if action["action"] == "move"]
    assert sorted(moved) == sorted(map(str, Path(kept["path"]).glob("member/*")))
    assert kept["path"] in requorum.fails("newer-data", "cleanup", run.name, *run.yes).err
    (loss,) = [line for line in requorum("survey", "-i", one.inventory, code=0).out.splitlines() if "loss:" in line]
    assert f"{len(keys)} writes" in loss
    assert all("--undo" in item["command"] for item in requorum.json("status", "-i", one.inventory)["items"])

    undone = bring_back(requorum, one, report)
    assert "set-aside-data-incomplete" not in warning_codes(undone)
    assert undone["rolled_back_writes"] == []
    assert json.loads((requorum.state / "runs" / undone["run"] / "plan.json").read_text())["danger_findings"] == []
    assert "writes-rolled-back" not in finding_codes(requorum.json("survey", "-i", one.inventory))
    assert history.served(one) == keys
    requorum("cleanup", undone["run"], *run.yes, "--delete-newer-data", code=0)
    assert "writes-rolled-back" not in finding_codes(requorum.json("survey", "-i", one.inventory))
    requorum("cleanup", run.name, *run.yes, code=0)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["bumped", "rebuilt", "started as is"])
def test_writes_are_counted_before_verification(requorum, one, kind):
    if kind == "rebuilt":
        clusters.corrupt_wal(one.first)
    source = history.from_backup(one) if kind == "bumped" else ()
    requorum.killed_at("done", "prove", 1, "recover", "-i", one.inventory, *one.yes, *source)
    run = requorum.run_name()
    for journal in (requorum.state / "runs" / run, one.root / "m1" / "data.requorum" / run):
        lines = (journal / "journal.jsonl").read_text().splitlines(keepends=True)
        (journal / "journal.jsonl").write_text("".join(lines[:-1]))  # drop the verification result
    assert requorum.json("rollback", run, "--dry-run")["set_aside_writes"] == 0
    keys = history.write(one, "early", 4)
    refused = requorum.json("rollback", run, "--dry-run", *one.yes, "--discard-writes", 3, code=4)
    assert (refused["set_aside_writes"], refused["refusal"]["code"]) == (len(keys), "writes-since-recovery")
    assert requorum.json("rollback", run, *one.yes, "--discard-writes", 4)["set_aside_writes"] == len(keys)
    assert requorum.json("runs")["runs"][0]["set_aside_writes"] == len(keys)


@pytest.mark.slow
def test_an_undo_does_not_stop_a_serving_cluster(requorum, three):
    """After a start as is, both timelines have one cluster id. A higher revision does not make the set-aside data redundant."""
    run = history.recover(requorum, three)
    keys = history.write(three, "first", 3)
    text = requorum("rollback", run.name, *run.yes, "--discard-writes", 3, code=0).out
    assert all(
        f"{name}:{three.root}/{name}/data.requorum/{run.name}/rolled-back" in text for name in ("m1", "m2", "m3")
    )
    (command,) = (line for line in text.splitlines() if line.endswith("--undo"))
    undo = (*shlex.split(command)[1:], *run.yes)
    assert command.strip() in requorum("resume", run.name, *run.yes, code=2).hint

    three.start()
    history.write(three, "second", 20)
    requorum.fails("newer-data", "cleanup", run.name, *run.yes)
    requorum.fails("cluster-live", *undo)
    requorum("fence", "-i", three.inventory, *run.yes, code=0)
    undone = requorum.json(*undo, code=(0, 3))
    assert history.served(three) == keys
    requorum.fails("run-superseded", *undo)
    requorum.fails("newer-data", "cleanup", undone["run"], *run.yes)  # its old data has the second timeline


@pytest.mark.slow
def test_an_undo_says_what_it_cannot_bring_back(requorum, one):
    clusters.corrupt_wal(one.first)
    run = history.recover(requorum, one)
    applied = history.write(one, "applied", 3)
    leave_in_wal_only(one, "wal", 5)
    report = requorum.json("rollback", run.name, *run.yes, "--discard-writes", 8)
    shutil.rmtree(Path(report["set_aside"][0]["path"], "member", "wal"))
    undone = bring_back(requorum, one, report)
    assert "set-aside-data-incomplete" in warning_codes(undone)
    assert undone["rolled_back_writes"] == [{"run": run.name, "writes": 5}]
    assert history.served(one) == applied
    requorum.fails("newer-data", "cleanup", run.name, *run.yes)


@pytest.mark.slow
def test_a_recovery_after_a_rollback_names_the_writes_that_it_lacks(requorum, one):
    run = history.recover(requorum, one)
    history.write(one, "newer", 3)
    requorum("rollback", run.name, *run.yes, "--discard-writes", 3, code=0)
    report = requorum.json("recover", "-i", one.inventory, *run.yes, code=(0, 3))
    assert (report["predicted_lost_max"], report["rolled_back_writes"]) == (0, [{"run": run.name, "writes": 3}])
    (row,) = [row for row in requorum.json("runs")["runs"] if row["run"] == report["run"]]
    assert row["rolled_back_writes"] == report["rolled_back_writes"]


@pytest.mark.slow
def test_a_bump_is_not_counted_as_the_loss_of_an_older_backup(requorum, one):
    """The bump compacted every revision of the backup, so the survey cannot compare the two and claims no count."""
    history.restore_backup(requorum, one)
    history.write(one, "after", 4)
    history.stop(one)
    sources = requorum.json("survey", "--verify", "-i", one.inventory, "--snapshot", one.saved)["verdict"]["sources"]
    (backup,) = [source for source in sources if source["db"] == str(one.saved)]
    assert (backup["loss"]["at_most"], backup["loss"]["unknown_code"]) == (-1, "snapshot-other-incarnation")
    again = requorum.json(
        "recover", "-i", one.inventory, *history.confirmation(requorum, one), *history.from_backup(one), code=(0, 3)
    )
    assert again["proof"]["revision"] > max(source["revision"] for source in sources)


@pytest.mark.slow
def test_a_dry_run_reports_the_lock_of_a_live_run(requorum, one):
    clusters.corrupt_wal(one.first)
    requorum.stopped_at("done", "move-in", 1, "recover", "-i", one.inventory, *one.yes)
    assert requorum.json("rollback", requorum.run_name(), "--dry-run", code=8)["refusal"]["code"] == "locked"
