"""Backups are found in directories, globs and run directories, and do not disturb a cluster that does not need them."""

import os
import shutil
import subprocess

import pytest
import yaml

from . import history
from .process import finding_codes


def survey(requorum, cluster, *options):
    return requorum.json("survey", "-i", cluster.inventory, "--verify", *options)


def paths(report):
    return [snapshot["path"] for snapshot in report["survey"]["snapshots"]]


def put(source, target):
    target.parent.mkdir(parents=True, exist_ok=True)
    return shutil.copy(source, target)


def destroy(cluster):
    for member in cluster.members:
        shutil.rmtree(member.data_dir / "member")


def fill(cluster, directory):
    """Write twelve backups, and return them, oldest first."""
    files = [put(cluster.saved, directory / f"etcd-{day:02}.db") for day in range(12)]
    for day, path in enumerate(files):
        os.utime(path, (1.7e9 + day * 86400,) * 2)
    return files


@pytest.mark.parametrize("form", ["{}", "{}/etcd-*", "m1:{}", "m1:{}/*.db"])
def test_only_the_newest_sound_backup_is_verified(requorum, one, tmp_path, form):
    files = fill(one, tmp_path / "shelf[1]")
    os.truncate(files[-1], 9000)
    destroy(one)
    report = survey(requorum, one, "--snapshot", form.format(files[0].parent))
    assert sorted(paths(report)) == [str(path) for path in files[-2:]]
    assert report["survey"]["other_backups"] == 10
    assert report["verdict"]["sources"][0]["id"] == f"snapshot {files[-2]}"


def test_copy_of_a_data_dir_is_one_backup_with_its_wal(requorum, one, tmp_path):
    copy = shutil.copytree(one.data, tmp_path / "shelf/monday")
    (snapshot,) = requorum.json("survey", one.data, "--snapshot", copy.parent)["survey"]["snapshots"]
    assert (snapshot["path"], snapshot["wal_dir"]) == (f"{copy}/member/snap/db", f"{copy}/member/wal")


@pytest.mark.parametrize("form", ["{}", "{}/*.db", "m1:{}", "m1:{}/gone.db"])
def test_no_match_is_an_error_only_for_a_local_glob(requorum, one, tmp_path, form):
    (tmp_path / "empty").mkdir()
    pattern = form.format(tmp_path / "empty")
    requorum("survey", "-i", one.inventory, "--snapshot", pattern, code=2 if "*" in form else 0)
    one.inventory.write_text(f"{one.inventory.read_text()}\nsnapshots: ['{pattern}']\n")
    assert "snapshot-unreadable" in finding_codes(survey(requorum, one), "warning")


def test_same_path_on_two_hosts_has_two_ids(requorum, three):
    destroy(three)
    report = survey(requorum, three, "--snapshot", f"m1:{three.saved}", "--snapshot", f"m2:{three.saved}")
    assert {source["id"] for source in report["verdict"]["sources"]} == {f"snapshot m{n}:{three.saved}" for n in (1, 2)}


@pytest.mark.parametrize("name", ["r/proven.db", "before-maintain.db", "r/old/member/snap/db", "r/rolled-back.db"])
def test_found_backup_is_offered_only_when_needed(requorum, one, name):
    before = survey(requorum, one)["verdict"]
    path = put(one.saved, one.data.with_name("data.requorum") / name)
    report = survey(requorum, one)
    assert (report["verdict"], paths(report)) == (before, [])
    destroy(one)
    assert survey(requorum, one)["verdict"]["sources"][0]["id"] == f"snapshot m1:{path}"


@pytest.mark.slow
@pytest.mark.etcd
def test_named_source_is_used_although_it_was_passed_over(requorum, one, tmp_path):
    oldest = fill(one, tmp_path / "shelf")[0]
    for name in (oldest, f"m1:{put(oldest, one.data.with_name('data.requorum') / 'r/shutdown.db')}"):
        options = "--snapshot", oldest.parent, "--source", f"snapshot {name}"
        assert requorum.json("plan", "-i", one.inventory, *options)["source"]["id"] == f"snapshot {name}"
    report = requorum.json("recover", "-i", one.inventory, *one.yes, *options, code=3)
    assert report["source"] == f"snapshot {name}"


@pytest.mark.etcd
@pytest.mark.slow
def test_recovery_from_the_snapshot_of_an_earlier_run(requorum, one):
    history.recover(requorum, one)
    written = history.write(one, "kept", 5)
    run = history.rebuild_losslessly(requorum, one)
    assert not paths(survey(requorum, one))
    history.stop(one)
    assert not paths(survey(requorum, one))
    destroy(one)
    history.recover(requorum, one, "--source", f"snapshot m1:{one.data}.requorum/{run.name}/proven.db")
    assert written <= history.served(one)


@pytest.mark.etcd
@pytest.mark.slow
def test_rolled_back_data_is_offered_only_when_nothing_else_is_left(requorum, one):
    run = history.recover(requorum, one)
    written = history.write(one, "later", 20)
    one.save_snapshot_as(one.data.with_name("data.requorum") / "before-maintain.db")
    written |= history.write(one, "last", 5)
    requorum("rollback", run.name, *run.yes, "--discard-writes", "100", code=(0, 3))
    report = survey(requorum, one)
    assert (report["verdict"]["kind"], paths(report)) == ("start as is", [])
    destroy(one)
    history.recover(requorum, one)
    assert written <= history.served(one)


@pytest.mark.etcd
@pytest.mark.slow
def test_backup_ahead_of_the_disks_counts_unless_they_were_restored(requorum, one, tmp_path):
    shutil.copytree(one.data / "member", tmp_path / "earlier")
    one.start()
    history.write(one, "later", 30)
    one.save_snapshot_as(tmp_path / "later.db")
    one.kill()
    put(tmp_path / "later.db", one.data.with_name("data.requorum") / "before-maintain.db")
    destroy(one)
    shutil.copytree(tmp_path / "earlier", one.data / "member")
    reverted = survey(requorum, one)
    assert "snapshot-ahead" in finding_codes(reverted, "danger")

    shutil.rmtree(one.data)
    url, token = one.first.peer_url, yaml.safe_load(one.first.config.read_text())["initial-cluster-token"]
    argv = [one.etcd_dir / "etcdutl", "snapshot", "restore", one.saved, "--data-dir", one.data, "--name", "m1"]
    argv += ["--initial-cluster", f"m1={url}", "--initial-advertise-peer-urls", url, "--initial-cluster-token", token]
    subprocess.run(argv, check=True, capture_output=True, timeout=60)
    one.start()
    assert not paths(survey(requorum, one))
    one.kill()
    report = survey(requorum, one)
    assert (report["verdict"]["cluster_id"], paths(report)) == (reverted["verdict"]["cluster_id"], [])
