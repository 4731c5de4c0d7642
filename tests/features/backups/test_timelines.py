"""Timeline records and the archiver's vigilance, with real clusters."""

import json
import shutil
import time

import pyrage
import pytest

from requorum.features.backups.commands.archive import run
from requorum.features.rehearsal import cluster
from tests.cli.process import finding_codes
from tests.features.backups import archiving, test_archive

pytestmark = pytest.mark.etcd
start = test_archive.start


def causes(site):
    return {(item["cause"], item["state"]) for item in site.json("backup", "list", code=(0, 3))["timelines"]}


def dangers(site):
    return {*finding_codes(site.json("check", code=1, answers=True), "danger")} - {
        "hazardous-setting",
        "known-etcd-bugs",
    }


def come_back_empty(site):
    """Start on a new data dir, and pass the old revision. Return the old writes."""
    site.kill()
    site.members[0].data_dir.rename(site.root / "unmounted")
    site.running = cluster.start(site.members, site.etcd_dir)
    old, site.writes = site.writes, []
    site.write(len(old) + 20)
    return old


@pytest.mark.slow
def test_a_wiped_cluster_is_refused_until_it_is_accepted(start):
    site = start()
    site.rounds(2)
    real, base = site.keys(), site.json("backup", "list")["latest"]
    last = come_back_empty(site)[-1]
    assert "cluster-diverged" in dangers(site)
    for command in ("archive", "create"):
        assert "--new-cluster" in site("backup", command, code=4).err
    assert causes(site) == {("start", "current"), ("wipe", "undecided")}

    site.back_up(new_cluster=True)
    site.rounds(1)
    assert dangers(site) == set()
    site("backup", "unpin", base)
    site("backup", "create")
    site("backup", "prune", "--keep-last=1", "--keep-archive=1s")
    site.wipe()
    assert site.restorable()[0] == site.keys()
    assert site.restorable(base, at=last.revision)[0] == real


@pytest.mark.slow
@pytest.mark.parametrize("wiped", [True, False])
def test_a_restore_protects_the_last_backup_only_after_a_wipe(start, wiped):
    site = start()
    site.write(3)
    first = site.back_up().id
    site.write(3)
    last = site.back_up().id
    if wiped:
        come_back_empty(site)
    site("restore", first, *site.yes(), code=(0, 3))
    site("backup", "prune", "--keep-last=1")
    assert [(site.store / "prod" / name).exists() for name in (first, last)] == [False, wiped]


@pytest.mark.slow
def test_accepting_a_cluster_also_settles_the_default_store(start):
    site = start()
    site.write(40)
    site.back_up(stores=(str(site.requorum.state / "backups"),))
    site.writes = []
    come_back_empty(site)
    site.rounds(1)
    assert "backup-not-on-disks" in dangers(site)
    site.back_up(new_cluster=True)
    assert dangers(site) == set()
    time.sleep(1)  # the names of shipments count seconds
    site.rounds(1)
    site.wipe()
    assert site.restorable()[0] == site.keys()


def test_a_new_store_waits_for_the_one_that_can_show_a_wipe(start):
    site = start()
    site.rounds(1)
    come_back_empty(site)
    site.store.rename(site.root / "away")
    site.store.write_text("not a directory")
    new = site.root / "new"
    site.inventory.write_text(site.inventory.read_text().replace("stores: [", f"stores: [{new}, "))
    assert "whether the cluster was wiped" in site("backup", "create", code=4).err
    assert not [*new.glob("prod/*")]


def test_pruning_keeps_the_backup_before_a_wipe_that_an_earlier_release_adopted(start):
    site = start()
    site.write(3)
    real = site.back_up()
    time.sleep(1)  # IDs count seconds
    site.write(3)
    adopted = site.back_up()
    series = site.store / f"prod/wal/{adopted.id}-{adopted.cluster_id}"
    series.mkdir(parents=True)
    (series / "started.txt").write_text("m1 has another request than the archive in entry 44\n")
    site("backup", "prune", "--keep-last=1")
    assert (site.store / "prod" / real.id).exists()


def test_archiving_goes_on_when_the_data_is_back(start):
    site = start()
    site.rounds(2)
    site.writes = come_back_empty(site)
    site("backup", "archive", code=4)
    site.wipe()
    (site.root / "unmounted").rename(site.members[0].data_dir)
    assert "backup-not-on-disks" not in finding_codes(site.json("survey", key=False))
    site.running = cluster.start(site.members, site.etcd_dir)
    assert dangers(site) == set()
    assert site.ship().stores[0].new_timeline == ""
    assert causes(site) == {("start", "current"), ("wipe", "rolled-back")}


@pytest.mark.slow
def test_a_rollback_is_recorded_when_the_store_is_back(start):
    site = start()
    site.rounds(2)
    base = site.json("backup", "list")["latest"]
    restored = site.json("restore", base, *site.yes(), code=(0, 3))["run"]
    site.store.rename(site.root / "away")
    assert "not recorded" in site("rollback", restored, *site.yes(), key=False, code=(0, 3)).err
    (site.root / "away").rename(site.store)
    shutil.rmtree(site.requorum.state / "runs")
    assert site.restorable()[1].source.db == f"prod/{base}"
    site.rounds(1)
    assert causes(site) == {("start", "current"), ("restore", "rolled-back")}
    site.wipe()
    verdict = site.json("survey")["verdict"]
    assert (verdict["kind"], verdict["sources"][0]["db"]) == ("rebuild", f"prod/{base}")
    assert site.restorable()[0] == site.keys()


@pytest.mark.slow
def test_a_slow_clock_after_a_restore_hides_no_write_from_a_survey(start):
    site = start()
    site.rounds(1)
    site("restore", "latest", *site.yes(), code=(0, 3))
    site.rounds(1)
    backup, slow = site.back_up(), "20200101T000000Z-abcdef"
    manifest = (site.store / "prod" / backup.id).rename(site.store / "prod" / slow) / "manifest.json"
    manifest.write_text(json.dumps(json.loads(manifest.read_text()) | {"id": slow, "time": "2020-01-01T00:00:00Z"}))
    site.rounds(1)
    site.wipe()
    assert site.json("survey")["verdict"]["sources"][0]["revision"] == site.writes[-1].revision


@pytest.mark.slow
def test_a_shipment_without_its_base_and_record_is_no_wipe(start):
    site = start()
    site.rounds(1)
    before = {*site.store.glob("prod/*Z-*")}
    site("restore", "latest", *site.yes(), code=(0, 3))
    site.rounds(1)
    (base,), (record,) = {*site.store.glob("prod/*Z-*")} - before, site.store.glob("prod/timelines/*.restore.*")
    shutil.rmtree(base)
    record.unlink()
    site.rounds(1)
    assert causes(site) == {("start", "replaced"), ("restore", "current")}


def test_check_names_the_latest_backup_after_a_wipe(start):
    site = start()
    site.back_up()
    site.write(3)
    latest = site.back_up().id
    site.wipe()
    site.running = cluster.start(site.members, site.etcd_dir)
    assert site.json("check", code=1, answers=True)["backups"]["stores"][0]["latest"] == latest


@pytest.mark.slow
def test_a_copy_has_the_archive_and_passes_on_no_damage(start):
    site, copy = start(), ("backup", "copy", "--to")
    offsite = site.root / "offsite"
    site.rounds(2)
    assert site.json(*copy, offsite)["archive_objects"] == 2
    site.rounds(2)
    archiving.flip(site.objects()[-1])
    assert "was altered" in site(*copy, offsite, code=3).err
    site.wipe()
    shutil.rmtree(site.store)
    offsite.rename(site.store)
    assert causes(site) == {("start", "current")}
    assert site.restorable()[0] == site.keys(15)


def test_a_damaged_record_is_reported_and_stops_pruning(start):
    site = start()
    site.rounds(1)
    (record,) = site.store.glob("prod/timelines/*")
    assert json.loads(record.read_text())["schema"] == "requorum/Timeline/v1"
    archiving.flip(record)
    assert "was altered" in site("backup", "list", code=3).err
    assert "timeline record" in site("backup", "prune", "--keep-last=1", code=4).err
    assert site.restorable()[0] == site.keys()


def test_a_running_archiver_notices_a_deleted_base_a_hole_and_a_new_key(start):
    site = start()
    site.write(1)
    rounds = run.follow(site.where, every=1)

    def catch_up(condition=lambda: True):
        site.write(2)
        for _, report in zip(range(60), rounds, strict=False):
            if any(f"-r{site.writes[-1].revision}-" in path.name for path in site.objects()) and condition():
                return report
        raise AssertionError(report)

    def manifests():
        return [json.loads(path.read_text()) for path in site.store.glob("prod/*/manifest.json")]

    try:
        shutil.rmtree(site.store / "prod" / catch_up().stores[0].base)
        catch_up(manifests)
        identity = pyrage.x25519.Identity.generate()
        site.key.write_text(f"{identity}\n")
        settings = site.inventory.read_text().partition("  recipients")[0]
        site.inventory.write_text(f"{settings}  recipients: [{identity.to_public()}]\n")
        catch_up(lambda: any(item["recipients"] == [str(identity.to_public())] for item in manifests()))
        catch_up()
        for path in site.objects():
            if f"-r{site.writes[-1].revision}-" in path.name:
                path.unlink()
        catch_up(lambda: not any(gap["ongoing"] for gap in site.json("backup", "list", code=(0, 3))["archive"]["gaps"]))
    finally:
        rounds.close()
    site.wipe()
    assert site.restorable()[0] == site.keys()


@pytest.mark.slow
def test_an_archive_with_another_key_is_reported(start):
    site = start()
    site.add_setting("archive: {every: 1h}")
    site.rounds(1)
    site.write(1)
    other = str(pyrage.x25519.Identity.generate().to_public())
    site("backup", "archive", "--recipient", other)
    assert "wal-archive-other-key" in finding_codes(site.json("check", code=1, answers=True))
    assert other in site("backup", "verify", code=3).out
