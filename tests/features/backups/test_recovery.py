"""Surveys and recoveries use the stores, and are judged by acknowledged writes."""

import shutil
from random import Random

import pytest

from requorum.features.rehearsal import wreck
from tests.cli import history
from tests.cli.process import finding_codes, warning_codes
from tests.cli.terminal import dialogue
from tests.features.backups import proxy as faults
from tests.features.backups import recovery_site
from tests.features.backups.recovery_site import alter, new_key

pytestmark = pytest.mark.etcd
slow, sites = pytest.mark.slow, recovery_site.sites


def through(proxy, minio):
    return {"url": minio.store().url, "endpoint": proxy.endpoint}


def downloads(proxy):
    return [request.path for request in proxy.requests if request.method == "GET" and "/snapshot" in request.path]


@slow
def test_a_backup_is_downloaded_only_when_needed_and_rolled_forward(sites, minio, proxy, tmp_path):
    site, (encrypt, decrypt) = sites(), new_key(tmp_path / "key")
    site.configure(stores=[through(proxy, minio)])
    site.back_up(*encrypt)
    newest, _ = site.back_up(*encrypt)
    site.write()
    proxy.requests.clear()
    report = site.json("survey", "--verify")
    assert (report["verdict"]["kind"], report["survey"]["stores"]["newest"]["path"]) == ("healthy", newest)
    site.cut()
    plan = site.json("plan")
    assert (plan["kind"], plan["loss_at_most"], plan["warnings"]) == ("start as is", 0, [])

    assert wreck.flip_entry(site.cluster.first, 6, Random(0))
    site.cluster.db.unlink()
    assert "--identity" in site.fails("backup-not-unpacked", "plan")
    assert "--identity" in site.fails("backup-not-unpacked", "plan", *new_key(tmp_path / "wrong")[1])
    assert downloads(proxy) == []
    report = site.json("recover", *decrypt, *site.yes, code=0)
    assert (report["source"], report["predicted_lost_max"]) == (f"snapshot {newest} + WAL", 0)
    assert site.served() == site.keys
    assert len(downloads(proxy)) == 1


@slow
def test_a_hanging_store_is_asked_once_and_reported(sites, minio, proxy):
    site = sites()
    site.write()
    yes = site.yes
    site.configure(stores=[through(proxy, minio)])
    site.cut()
    proxy.rule = lambda _: faults.STALL
    assert "store-not-read" in finding_codes(site.json("survey"))
    per_survey = len(proxy.requests)
    assert "s3://" in site.requorum("recover", *site.hosts, *yes, "-o", "json", code=0).err
    assert len(proxy.requests) <= 2 * per_survey
    assert site.served() == site.keys
    site.wipe()
    assert site.json("survey")["verdict"]["kind"] == "undecided"
    site.fails("store-failed", "restore", "latest", "--dry-run", code=1)


@slow
def test_a_stalled_download_falls_back_to_another_store(sites, minio, proxy, sshd):
    site = sites()
    site.configure(stores=[through(proxy, minio), sshd.store().url])
    _, keys = site.back_up()
    site.wipe()
    proxy.rule = lambda request: faults.Fault(stall=True, cut_after=10) if "/snapshot" in request.path else None
    assert "store-not-read" in warning_codes(site.json("recover", "--yes", "--confirm", "prod-00000000"))
    assert site.served() == keys


@slow
@pytest.mark.parametrize("command", [("recover",), ("restore", "latest")], ids=["recover", "restore"])
def test_damage_falls_back_to_another_copy_and_then_an_older_backup(sites, tmp_path, command):
    site, first, second = sites(), tmp_path / "first", tmp_path / "second"
    site.configure(stores=[first, second])
    (older, keys), (newer, _), (newest, _) = (site.back_up() for _ in range(3))
    site.wipe()
    alter(first / older)
    for store in (first, second):
        alter(store / newer)
        alter(store / newest)
        (store / newest / "manifest.json").write_text("{")
    report = site.json(*command, *site.yes, code=3)
    assert site.served() == keys
    assert {item["subject"] for item in report["warning_reasons"] if item["code"] == "backup-skipped"} == {
        newer,
        newest,
    }


@slow
def test_a_missing_key_never_selects_an_older_backup(sites, tmp_path):
    site = sites()
    older, _ = site.back_up()
    site.back_up(*new_key(tmp_path / "key")[0])
    site.wipe()
    assert "--identity" in site.fails("backup-not-unpacked", "plan")
    assert "--identity" in site.requorum("restore", "latest", "--dry-run", *site.hosts, code=6).err
    assert site.json("plan", "--source", f"snapshot {older}")["source"]["db"] == older


@slow
def test_a_backup_ahead_of_reverted_disks_is_noticed_without_its_key(sites, tmp_path):
    site, (encrypt, decrypt) = sites(), new_key(tmp_path / "key")
    site.write()
    site.cut()
    shutil.copytree(site.cluster.data, tmp_path / "image", copy_function=shutil.copy)
    site.cluster.start()
    _, keys = site.back_up(*encrypt)
    site.wipe()
    (tmp_path / "image/member").touch()
    (tmp_path / "image").rename(site.cluster.data)
    assert {source["loss"]["at_most"] for source in site.json("survey")["verdict"]["sources"]} == {-1}
    assert "--identity" in site.fails("undecided", "plan")
    site.json("recover", *decrypt, *site.yes)
    assert site.served() == keys


@slow
@pytest.mark.parametrize("writes", [0, 2, 30])
def test_a_wiped_cluster_never_reads_as_no_write_lost(sites, writes):
    site = sites()
    path, keys = site.back_up()
    site.wipe()
    site.cluster.start()
    site.write(writes)
    report = site.json("survey")
    assert "backup-not-on-disks" in finding_codes(report)
    assert report["verdict"]["kind"] == "undecided"
    site.cut()
    for options in ((), ("--verify",)):
        verdict = site.json("survey", *options)["verdict"]
        assert verdict["basis"]["unproven"]
        assert all(source["loss"]["at_most"] for source in verdict["sources"]), verdict["summary"]
    site.json("restore", path, *site.yes)
    assert site.served() == keys


@slow
def test_a_plan_remembers_the_backup_that_a_wiped_cluster_lacks(sites, tmp_path):
    site, saved = sites(), tmp_path / "plan.json"
    site.back_up()
    site.wipe()
    site.cluster.start()
    site.write(30)
    site.cut()
    site.fails("undecided", "plan")
    site.json("plan", "--source", "m1: bare db", "--save", saved)
    shutil.rmtree(site.requorum.state / "backups")
    report = site.json("recover", "--plan", saved, *site.yes, code=3)
    assert (report["verdict"], report["predicted_lost_max"]) == ("rebuild", None)


@slow
def test_a_deliberate_restore_and_its_rollback_raise_no_alarm(sites, tmp_path):
    site, (encrypt, decrypt) = sites(), new_key(tmp_path / "key")
    (older, keys), (_, everything) = site.back_up(*encrypt), site.back_up(*encrypt)
    yes = site.yes
    run = site.json("restore", older[-6:], *decrypt, *yes, code=0)["run"]
    assert site.served() == keys
    assert site.json("survey")["verdict"]["kind"] == "healthy"
    site.cut()
    plan = site.json("plan")
    assert (plan["kind"], plan["loss_at_most"], plan["warnings"], plan["packed"]) == ("start as is", 0, [], [])
    site.cluster.start()
    site.back_up(*encrypt)
    site.requorum("rollback", run, *yes, "--discard-writes", 5, code=(0, 3))
    site.cut()
    assert site.json("recover", *site.yes)["verdict"] == "start as is"
    assert site.served() == everything


@slow
def test_backups_after_a_restore_outrank_the_abandoned_ones(sites):
    site = sites()
    older, _ = site.back_up()
    site.back_up()
    site.json("restore", older, *site.yes)
    newest, _ = site.back_up()
    site.wipe()
    assert site.json("plan")["source"]["db"] == newest
    elsewhere = history.elsewhere(site.requorum, site.cluster.root / "other")
    plan = elsewhere.json("restore", older, "--dry-run", "--store", site.requorum.state / "backups", *site.hosts)
    assert plan["least_revision"] > 2_000_000_000


@slow
def test_a_saved_plan_is_resumed_from_another_machine(sites, minio, tmp_path):
    site, (encrypt, decrypt), store = sites(size=3), new_key(tmp_path / "key"), ("--store", minio.store().url)
    path, keys = site.back_up(*encrypt, *store)
    site.wipe()
    saved, yes = tmp_path / "plan.json", site.yes
    runbook = site.requorum("plan", "--save", saved, *site.hosts, *store, *decrypt, code=0).out
    assert f"{store[1]}/{path}/snapshot.db.zst.age" in runbook
    assert "--identity" in site.requorum("recover", "--plan", saved, *yes, code=1).err
    site.requorum.killed_at("done", "fence", 3, "recover", "--plan", saved, *decrypt, *yes)
    other = history.elsewhere(site.requorum, tmp_path / "other")
    resume = ("resume", site.requorum.run_name(), "--take-over", *site.hosts, *decrypt, *yes)
    assert "--store" in other(*resume, code=7).err
    other(*resume, *store, code=3)
    assert site.served() == keys


@slow
def test_on_call_recovers_from_a_named_store(sites, tmp_path):
    site, store = sites(), ("--store", tmp_path / "store")
    _, keys = site.back_up(*store)
    site.wipe()
    script = ("Recover the", "y"), ("Begin the recovery?", "y"), (") to continue", "prod-00000000")
    code, shown = dialogue(site.requorum, ["on-call", *site.hosts, *store], *script)
    assert code == 3, shown
    assert site.served() == keys


@slow
def test_a_copy_of_a_store_works_as_a_directory_of_snapshots(sites, tmp_path):
    site, store = sites(), tmp_path / "store"
    (older, _), (newer, _) = (site.back_up("--store", store) for _ in range(2))
    site.wipe()
    (store / older / "snapshot.db.zst").touch()
    report = site.json("survey", "--verify", "--snapshot", store)
    assert report["verdict"]["sources"][0]["db"] == f"{store}/{newer}/snapshot.db.zst"
    assert "snapshot-unreadable" not in finding_codes(report)
    assert site.json("restore", store / older, "--dry-run")["source"]["db"] == f"{store}/{older}/snapshot.db.zst"
    assert "--store" in site.requorum("restore", store, *site.hosts, code=2).hint


@pytest.mark.parametrize("size", [1, pytest.param(3, marks=slow)])
def test_wal_is_replayed_onto_the_snapshot_that_this_machine_restored(sites, tmp_path, size):
    """The restore bumped the revision, the writes are plain puts, and the run was cleaned up."""
    site = sites(size=size)
    site.back_up()
    site.wipe()
    run = site.json("restore", "latest", "--yes", "--confirm", "prod-00000000")["run"]
    site.json("cleanup", run, *site.yes)
    keys = site.write()
    served = max(member["live"]["revision"] for member in site.json("survey")["survey"]["members"])
    site.cut()
    for db in site.cluster.root.glob("m*/data/member/snap/db"):
        db.write_bytes(bytes(db.stat().st_size))
    source = site.json("plan")["source"]
    assert (source["id"].endswith(" + WAL since restore"), source["revision"]) == (True, served)
    assert site.json("recover", *site.yes)["predicted_lost_max"] == 0
    assert site.served() == keys
