"""After a disaster, every command tells the truth about the backups and names a step that works."""

import json
import os
import re
import shutil
import subprocess
import time

import pytest
import yaml

from requorum.base.runtime.polling import wait_until
from tests.damage import cases
from tests.features.backups import recovery_site
from tests.features.backups.recovery_site import new_key

pytestmark = pytest.mark.etcd
slow, sites = pytest.mark.slow, recovery_site.sites


def text_of(site, *words):
    ended = site.requorum(*words, *site.hosts, code=tuple(range(9)), answers=words[0] == "check")
    return " ".join((ended.out + ended.err).split())


def restore_and_back_up(site):
    """Restore the cluster, and return a backup that shares no write with the new WAL."""
    site.back_up()
    site.json("restore", "latest", *site.yes)
    second = int(time.time())
    wait_until(lambda: int(time.time()) > second, 5)  # manifests have whole seconds
    return "prod/" + site.json("backup", "create", "--no-verify")["manifest"]["id"]


def lose_dbs(site):
    site.cut()
    for path in [*site.cluster.root.glob("m*/**/db"), *site.cluster.root.glob("m*/**/*.db")]:
        path.unlink()


def test_wiped_disks_lead_to_the_stores(sites, tmp_path):
    site = sites()
    site.back_up(*new_key(tmp_path / "key")[0])
    site.wipe()
    for command in (("check",), ("startup", *site.yes)):
        assert "requorum restore latest" in text_of(site, *command)
    assert "requorum restore latest" in site.requorum("restore", "lastest", *site.hosts, code=2).hint
    shown = text_of(site, "survey", *new_key(tmp_path / "wrong")[1])
    assert re.findall(r"--identity (\S+)", re.search("next: (.*?)#", shown)[1]) == ["FILE", str(tmp_path / "wrong")]


@slow
@pytest.mark.parametrize("size", [1, 3])
def test_a_backup_taken_right_after_a_restore_is_rolled_forward(sites, size):
    site = sites(size=size)
    path = restore_and_back_up(site)
    site.write()
    lose_dbs(site)
    assert site.json("recover", *site.yes, code=3)["source"] == f"snapshot {path} + WAL"
    assert site.served() == site.keys


@slow
def test_an_idle_clusters_backup_is_rolled_forward_after_its_writes_were_purged(sites):
    site = sites()
    cluster = site.cluster
    site.write()
    cases.fill_wal_file(cluster.first)
    for _ in range(20):
        cluster.call("/v3/maintenance/alarm", action="GET")
    manifest = site.json("backup", "create", "--no-verify")["manifest"]
    site.write()
    lose_dbs(site)
    min(cluster.data.glob("member/wal/*.wal")).unlink()
    file = site.requorum.state / "backups/prod" / manifest["id"] / "manifest.json"
    for other in ("", "1234"):  # an older manifest, and another incarnation's
        file.write_text(json.dumps(manifest | {"request_id": other}))
        site.fails("undecided", "plan")
    file.write_text(json.dumps(manifest))
    assert site.json("recover", *site.yes, code=3)["source"] == f"snapshot prod/{manifest['id']} + WAL"
    assert site.served() == site.keys


@slow
def test_a_later_restore_with_the_same_token_is_not_replayed_onto_the_backup(sites):
    site = sites()
    cluster, config = site.cluster, yaml.safe_load(site.cluster.first.config.read_text())

    def restore_by_hand(snapshot):
        site.wipe()
        flags = [f"--{key}={config[key]}" for key in ("name", "initial-cluster", "initial-advertise-peer-urls")]
        argv = [cluster.etcd_dir / "etcdutl", "snapshot", "restore", snapshot, "--data-dir", cluster.data, *flags]
        subprocess.run(argv, check=True, capture_output=True, timeout=60)
        cluster.start()

    first, second = cluster.root / "first.db", cluster.root / "second.db"
    backed_up = site.write()
    cluster.save_snapshot_as(first)
    site.write()
    cluster.save_snapshot_as(second)
    restore_by_hand(first)
    manifest = site.json("backup", "create", "--no-verify")["manifest"]
    restore_by_hand(second)  # its last writes are in neither the backup nor the WAL
    site.write()
    lose_dbs(site)
    assert site.yes[-1].endswith(manifest["cluster_id"].zfill(16)[:8])
    site.fails("undecided", "plan")
    file = site.requorum.state / "backups/prod" / manifest["id"] / "manifest.json"
    stat, written = file.stat(), time.gmtime(cluster.wal.stat().st_mtime)
    file.write_text(json.dumps(manifest | {"request_id": "", "time": time.strftime("%Y-%m-%dT%H:%M:%SZ", written)}))
    os.utime(file, (stat.st_atime, stat.st_mtime))
    site.fails("undecided", "plan")  # the store's clock contradicts a writer's that was fast
    report = site.json("recover", "--source", f"snapshot prod/{manifest['id']}", *site.yes, code=3)
    assert (site.served(), report["predicted_lost_max"]) == (backed_up, None)


@slow
def test_a_recorded_bump_is_neither_doubted_nor_counted(sites):
    site = sites()
    site.back_up()
    site.json("restore", "latest", *site.yes)
    site.write()
    seen = site.cluster.revision()
    lose_dbs(site)
    report = site.json("survey", "--verify", "--seen-revision", seen)
    assert report["verdict"]["sources"][0]["revision"] == seen
    assert not {"snapshot-not-replayed", "revision-ahead"} & {item["code"] for item in report["verdict"]["findings"]}


@slow
def test_a_file_is_not_restored_on_one_wiped_member(sites):
    site = sites(size=3)
    site.write()
    site.cluster.save_snapshot()
    site.cut()
    shutil.rmtree(site.cluster.data)
    restore = "restore", site.cluster.saved, "--dry-run"
    site.fails("member-not-surveyed", *restore, "--hosts", "m1")
    site.json(*restore, "--powered-off", "m2", "--powered-off", "m3")


@slow
@pytest.mark.parametrize(("bumped", "writes"), [(True, 0), (False, 0), (False, 2)])
def test_a_restore_onto_a_new_cluster_ends_with_the_previewed_count(sites, bumped, writes):
    site = sites()
    config = site.cluster.first.config.read_text()
    restore_and_back_up(site) if bumped else site.back_up()
    keys = site.keys
    site.wipe()
    site.cluster.first.config.write_text(config.replace("token: prod", "token: new"))
    site.cluster.start()
    site.write(writes)
    assert site.json("restore", "latest", "--dry-run")["restore"]["discarded"]["at_most"] == writes
    assert site.json("restore", "latest", *site.yes)["restore"]["discarded"]["at_most"] == writes
    assert site.served() == keys


def test_a_survey_suggests_a_restore_only_once_the_data_dir_is_known(sites, tmp_path):
    old, new = sites(), sites(start=False)
    for site in (old, new):
        site.configure(stores=[tmp_path / "store"])
    old.back_up()
    old.cut()

    def suggested():
        findings = new.json("survey", code=(0, 1, 3, 6))["verdict"]["findings"]
        (text,) = [finding["text"] for finding in findings if finding["code"] == "backup-other-cluster"]
        return text.split("`")[1].split()[1:3]

    new.cluster.replace_in_config(new.cluster.first, "\ndata-dir:", "\n#data-dir:")
    assert suggested() == ["survey", "--verify"]
    new.cluster.replace_in_config(new.cluster.first, "\n#data-dir:", "\ndata-dir:")
    command = suggested()
    assert command[0] == "restore"
    new.json(*command, "--dry-run")
