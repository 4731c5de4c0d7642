"""``requorum restore`` takes real clusters back to a snapshot, and other commands point to it."""

import json
import shutil
import signal

import pytest

from lab.tools import etcds
from requorum.etcd.mvcc import dbfile
from requorum.features.rehearsal import cluster as members
from requorum.features.rehearsal.gateway import RequestFailed, b64
from tests import suggested

from . import clusters, history, secured
from .process import finding_codes, wait_until, warning_codes
from .terminal import dialogue

etcd, slow, versions = pytest.mark.etcd, pytest.mark.slow, pytest.mark.versions
OLD = {f"/history/old/{number}" for number in range(10)}
NEW = {f"/history/new/{number}" for number in range(5)}


@pytest.fixture
def serving(tmp_path, etcd_dir):
    """``serving()`` starts a cluster that has the keys ``OLD`` in its snapshot, and ``NEW`` after it."""
    created = []

    def start(size=1, binaries=etcd_dir):
        root = tmp_path / f"cluster{len(created)}"
        created.append(live := clusters.Cluster(root, binaries, members.write_configs(root, size, binaries, "live")))
        live.start()
        history.write(live, "old", len(OLD))
        live.save_snapshot()
        history.write(live, "new", len(NEW))
        live.confirm = clusters.confirmation(live.first, "live")
        return live

    yield start
    for live in created:
        live.end()


def words(cluster, snapshot=None):
    return "restore", snapshot or cluster.saved, "-i", cluster.inventory


def restore(requorum, cluster, snapshot=None, *options, code=0):
    return requorum.json(*words(cluster, snapshot), *history.confirmation(requorum, cluster), *options, code=code)


def count(report):
    loss = report["restore"]["discarded"]
    return loss["at_most"], loss["exact"]


def served_after_rollback(cluster):
    def responds():
        try:
            return cluster.revision()
        except RequestFailed:
            return 0

    wait_until(responds, "the cluster serves again")
    return history.served(cluster)


@etcd
def test_writes_after_the_question_are_counted_and_come_back_with_a_rollback(serving, requorum):
    live = serving(3)
    plan = requorum.json(*words(live), "--dry-run")
    assert count(plan) == (5, True)
    assert plan["loss_at_most"] == -1
    statement = " ".join(requorum(*words(live), code=4).err.split())
    assert "5 writes" in statement
    assert "a running member can miss differences" in statement

    child = requorum.stopped_at("done", "ship", 1, *words(live), *live.yes, "-o", "json")
    late, seen = history.write(live, "late", 3), live.revision()
    child.send_signal(signal.SIGCONT)
    report = json.loads(requorum.end(child, code=0).out)
    assert count(report) == (report["predicted_lost_max"], True) == (8, True)
    assert history.served(live) == OLD
    assert live.revision() > seen
    kept = [dbfile.read_facts(f"{place['path']}/member/snap/db").revision for place in report["restore"]["set_aside"]]
    assert kept == [seen] * 3

    requorum.fails("newer-data", "cleanup", report["run"], *live.yes)
    requorum("rollback", report["run"], *live.yes, code=0)
    assert served_after_rollback(live) == OLD | NEW | late
    assert requorum.json("survey", "-i", live.inventory)["verdict"]["kind"] in ("healthy", "replace members")


@etcd
@pytest.mark.parametrize("current", [True, pytest.param(False, marks=versions)])
def test_set_aside_data_is_no_problem_afterward(serving, requorum, request, current):
    live = serving() if current else serving(1, request.getfixturevalue("old_etcd_dir"))
    report = restore(requorum, live, code=0)
    assert warning_codes(report) == []
    after = history.write(live, "after", 2)
    survey = requorum.json("survey", "--verify", "-i", live.inventory)
    assert survey["verdict"]["kind"] == "healthy"
    check = requorum.json("check", "-i", live.inventory, code=(0, 3) if current else (0, 1, 3), answers=True)
    codes = [code for level in ("warning", "danger") for code in finding_codes(check, level)]
    assert not [code for code in codes if code.startswith(("snapshot", "leftover", "run-"))]
    members.kill_processes_under(live.root)
    report = requorum.json("recover", "-i", live.inventory, *history.confirmation(requorum, live))
    assert (report["verdict"], report["predicted_lost_max"], report["unproven"]) == ("start as is", 0, "")
    assert history.served(live) == OLD | after


@etcd
@slow
@pytest.mark.parametrize("version", ["", *(pytest.param(it, marks=versions) for it in ("3.4.23", "3.6.16", "3.7.3"))])
def test_first_election_does_not_wait_for_the_timeout(serving, requorum, etcd_dir, version):
    live = serving(2, etcds.directory_for(version) if version else etcd_dir)  # two members skip no ticks
    history.stop(live)
    for member in live.members:
        lines = [line for line in member.config.read_text().splitlines() if not line.startswith("election-timeout")]
        member.config.write_text("\n".join([*lines, "election-timeout: 50000\n"]))
    report = restore(requorum, live, code=(0, 3))
    assert [(row["leader"], row["term"]) for row in report["proof"]["rows"]] == [(False, 2), (True, 2)]
    assert "[term 1] received MsgTimeoutNow" in (live.members[1].directory / "etcd.log").read_text()


@etcd
@slow
def test_revision_rises_with_every_restore(serving, requorum, tmp_path):
    live = serving()
    live.save_snapshot_as(latest := tmp_path / "latest.db")
    seen = [live.revision()]
    assert count(restore(requorum, live, latest)) == (0, True)
    history.write(live, "between", 4)
    seen.append(live.revision())

    report = restore(requorum, live, f"m1:{live.saved}")
    assert count(report) == (9, False)
    seen.append(live.revision())

    requorum("rollback", report["run"], *history.confirmation(requorum, live), code=0)
    served_after_rollback(live)
    other = history.elsewhere(requorum, tmp_path / "other")
    restore(other, live)
    seen.append(live.revision())

    history.stop(live)
    for directory in live.first.directory.glob("data*"):
        shutil.rmtree(directory)
    report = restore(other, live, code=3)
    assert (report["predicted_lost_max"], report["restore"]["set_aside"]) == (None, [])
    seen.append(live.revision())
    assert seen == sorted(set(seen))
    assert history.served(live) == OLD


@etcd
@slow
@pytest.mark.parametrize(("writes", "running"), [(20, True), (3, True), (3, False)])
def test_count_covers_another_timeline(serving, requorum, writes, running):
    live = serving()
    live.kill()
    shutil.rmtree(live.data)
    live.start()
    history.write(live, "wiped", writes)
    if not running:
        history.stop(live)
    plan, report = requorum.json(*words(live), "--dry-run"), restore(requorum, live, code=3)
    assert {count(plan), count(report)} <= {(writes, False), (-1, False)}
    assert "divergent-writes-lost" in warning_codes(plan)
    assert history.served(live) == OLD


@etcd
@slow
def test_other_values_under_the_same_keys_are_counted_in_the_preview(serving, requorum):
    live = serving()
    live.kill()
    shutil.rmtree(live.data)
    live.start()
    for key in sorted(OLD):
        live.call("/v3/kv/put", key=b64(key), value=b64("other"))
    plan, report = requorum.json(*words(live), "--dry-run"), restore(requorum, live, code=3)
    assert count(plan) == count(report) == (len(OLD), False)
    assert "source-differs" in warning_codes(report)


@etcd
@slow
@pytest.mark.parametrize("way", ["resume", "rollback"])
@pytest.mark.parametrize("step", ["lock", "ship", "fence", "look-again", "set-aside", "move-in", "start"])
def test_killed_restore_is_resumed_or_rolled_back(serving, requorum, step, way):
    live = serving(3)
    requorum.killed_at("done", step, 1, *words(live), *live.yes)
    if step not in ("lock", "ship", "fence"):
        live.saved.unlink()  # as on another machine
    report = requorum.json(way, requorum.run_name(), *live.yes)
    if way == "resume":
        assert count(report) == (5, True)
    assert served_after_rollback(live) == (OLD if way == "resume" else OLD | NEW)


@etcd
@slow
def test_failures_while_staging_leave_the_cluster_serving(serving, requorum):
    live = serving(3)
    original = live.saved.read_bytes()
    child = requorum.stopped_at("done", "lock", 3, *words(live), *live.yes)
    live.save_snapshot()
    child.send_signal(signal.SIGCONT)
    assert "nothing was stopped" in requorum.end(child, code=4).err
    live.saved.write_bytes(original)

    resume = "resume", requorum.run_name(), *live.yes
    requorum.killed_at("done", "restore-beside", 3, *resume)
    damaged, blocked = live.root.glob("m*/data.requorum/*/db.incoming")
    damaged.write_bytes(bytes(damaged.stat().st_size))
    blocked.unlink()
    blocked.mkdir()
    assert "stopped neither etcd" in requorum(*resume, code=7).err
    blocked.rmdir()

    history.write(live, "late", 2)
    assert count(requorum.json(*resume)) == (7, True)
    assert history.served(live) == OLD


@etcd
@slow
def test_nothing_is_stopped_if_the_snapshot_or_a_staged_db_has_changed(serving, requorum):
    live = serving(3)
    original = live.saved.read_bytes()
    child = requorum.stopped_at("done", "ship", 1, *words(live), *live.yes)
    live.save_snapshot()
    child.send_signal(signal.SIGCONT)
    assert "nothing was stopped" in requorum.end(child, code=4).err
    live.saved.write_bytes(original)
    max(live.root.glob("m*/data.requorum/*/new/member/snap/db")).unlink()
    assert "the staged db" in requorum("resume", requorum.run_name(), *live.yes, code=4).err
    assert history.served(live) == OLD | NEW


@etcd
@slow
def test_a_deleted_working_copy_is_built_again(serving, requorum):
    live = serving()
    requorum.killed_at("done", "build-source", 1, *words(live), *live.yes)
    (built,) = live.root.glob("m1/data.requorum/*/source.db")
    built.unlink()
    requorum("resume", requorum.run_name(), *live.yes, code=0)
    assert history.served(live) == OLD


@etcd
@slow
def test_replaced_snapshot_is_never_restored(serving, requorum):
    live = serving()
    requorum.killed_at("done", "lock", 1, *words(live), *live.yes)
    original = live.saved.read_bytes()
    live.save_snapshot()
    newer, resume = live.saved.read_bytes(), ("resume", requorum.run_name(), *live.yes)
    requorum.fails("plan-outdated", *resume)
    assert history.served(live) == OLD | NEW
    live.saved.write_bytes(original)
    requorum.killed_at("done", "fence", 1, *resume)
    live.saved.write_bytes(newer)
    requorum.fails("plan-outdated", *resume)
    live.saved.write_bytes(original)
    requorum(*resume, code=0)
    assert history.served(live) == OLD


@etcd
@slow
def test_operator_is_asked_once_before_anything_stops(serving, requorum):
    live = serving()
    assert dialogue(requorum, words(live), (") to continue", ""))[0] == 4
    requorum.fails("member-running", *words(live, live.db), *live.yes)
    assert history.served(live) == OLD | NEW
    with live.inventory.open("a") as inventory:
        inventory.write("after_recovery:\n  - {name: mark, command: [touch, marked]}\n")
    code, screen = dialogue(requorum, words(live), (") to continue", live.confirm))
    assert code == 0
    assert "discards 5 writes" in screen
    assert f"{requorum.run_name()}/old" in screen
    assert (live.root / "marked").exists()


@etcd
@versions
@pytest.mark.parametrize("command", ["restore", "recover"])
def test_upgrade_is_undone(serving, requorum, tmp_path, command):
    live = serving(1, etcds.directory_for("3.5.16"))
    history.stop(live)
    live.etcd_dir = etcds.directory_for("3.6.16")
    live.start()
    newer = tmp_path / "newer.db"

    def upgraded():
        live.save_snapshot_as(newer)
        return dbfile.read_facts(str(newer)).cluster_version.startswith("3.6")

    wait_until(upgraded, "the cluster version is 3.6")
    requorum.fails("version-mismatch", *words(live, newer), *live.yes)
    assert history.served(live) == OLD | NEW
    history.stop(live)
    args = words(live) if command == "restore" else ("recover", "-i", live.inventory, *history.from_backup(live))
    assert "minor-downgrade" in warning_codes(requorum.json(*args, *live.yes, code=3))
    assert history.served(live) == OLD


@etcd
@slow
def test_password_of_the_snapshot_is_the_one_that_counts(requorum, tmp_path, etcd_dir):
    live = secured.lay_out(tmp_path / "cluster", etcd_dir, 1)
    try:
        live.start()
        live.enable()
        live.write(2)
        live.ctl("snapshot", "save", str(live.saved))
        live.ctl("put", "/app/later", "v")
        assert count(requorum.json(*words(live), "--dry-run", *live.login)) == (1, True)
        live.ctl("user", "passwd", "root", "--interactive=false", given="changed\n")
        yes = "--yes", "--confirm", clusters.confirmation(live.first, "secured")
        requorum.fails("auth-failed", *words(live), *yes, *live.password_file("changed"))
        assert warning_codes(requorum.json(*words(live), *yes, *live.login, code=3)) == ["restart-clients"]
        live.assert_intact()
    finally:
        live.end()


def test_unusable_snapshots_are_refused_before_any_change(one, three, requorum, tmp_path):
    before, shelf = three.disks(), tmp_path / "shelf"
    shelf.mkdir()
    requorum.fails("snapshot-other-cluster", *words(three, one.saved), *three.yes)
    shutil.copy(three.saved, shelf / "a.db")
    assert requorum.json(*words(three, shelf), "--dry-run")["restore"]["snapshot"] == str(shelf / "a.db")
    (shelf / "b.db").write_bytes(three.saved.read_bytes()[:-32] + bytes(32))
    requorum(*words(three, shelf / "b.db"), *three.yes, code=6)
    for named in ([shelf], [shelf / "*.db"], [f"m2:{shelf}"], sorted(shelf.iterdir())):
        assert "exactly one" in requorum("restore", *named, "-i", three.inventory, *three.yes, code=2).err
    requorum(*words(three, shelf / "missing.db"), *three.yes, code=2)
    assert three.disks() == before
    assert not requorum.journal()


def test_dry_run_covers_the_acknowledged_writes_and_cannot_be_replayed(three, requorum, tmp_path):
    plan = requorum.json(*words(three), "--dry-run", "--seen-revision", 1 << 40)
    assert plan["least_revision"] > 1 << 40
    plan = requorum.json(*words(three), "--dry-run")
    later = [write for write in three.operations if write.acknowledged and write.revision > plan["source"]["revision"]]
    assert plan["loss_at_most"] >= len(later) > 0
    assert (plan["source"]["kind"], plan["source"]["pieces"]) == ("snapshot", [])
    assert "--bump-revision" in requorum(*words(three), "--dry-run", "--explain", code=0).out
    (tmp_path / "plan.json").write_text(json.dumps(plan))
    requorum("recover", "--plan", tmp_path / "plan.json", *three.yes, code=2)


def suggests_restore(result):
    return [line for line in result.err.splitlines() if any(" restore " in text for text in suggested.commands(line))]


@pytest.mark.parametrize(("command", "code"), [("survey", 0), ("plan", 0), ("recover --yes --confirm other", 4)])
def test_unused_snapshot_is_pointed_out(three, requorum, command, code):
    args = *command.split(), "-i", three.inventory, "--snapshot", three.saved
    (note,) = suggests_restore(requorum(*args, code=code))
    assert f"restore {three.saved} -i {three.inventory}" in note
    for member in three.members:
        shutil.rmtree(member.data_dir)
    assert not suggests_restore(requorum(*args, code=code))


@etcd
def test_rebuild_points_out_an_unused_snapshot(one, requorum, tmp_path):
    args = "rebuild", one.data, "--snapshot", one.saved, "--etcd-dir", one.etcd_dir, "-o", tmp_path / "out.db"
    assert suggests_restore(requorum(*args, code=0))
