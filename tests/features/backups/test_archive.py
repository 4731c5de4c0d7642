"""The WAL archive, with real clusters. Every claim is judged by the writes that were acknowledged."""

import contextlib
import json
import signal
import subprocess
import time
from dataclasses import replace
from datetime import UTC, datetime
from pathlib import Path
from random import Random
from types import SimpleNamespace

import pytest

from lab.tools import etcds
from requorum.cli.render import readiness_page
from requorum.features.backups.archive import claims, upkeep
from requorum.features.backups.commands.archive import run, source
from requorum.features.rehearsal import cluster, scenarios
from requorum.features.rehearsal.gateway import Gateway, b64
from requorum.features.restore.restore import Request, plan_request
from requorum.operations import hosts
from requorum.operations.check import check
from requorum.operations.health import backup_age
from requorum.operations.ready import check_ready
from requorum.operations.survey import survey_hosts
from requorum.runs.workbench import stages
from requorum.verdict.decide import decide
from tests.cli.process import Requorum, finding_codes, wait_until
from tests.cli.wording import lacks
from tests.damage import archives
from tests.features.backups import archiving
from tests.features.backups import proxy as faults
from tests.features.backups.archiving import Archived
from tests.limits import scaled_timeout

pytestmark = pytest.mark.etcd
slow = pytest.mark.slow


class Site(Archived):
    def __call__(self, *words, code=0, key=True, **options):
        identity = ("--identity", self.key) if key else ()
        return self.requorum(*words, "-i", self.inventory, *identity, code=code, **options)

    def json(self, *words, **options):
        return json.loads(self(*words, "-o", "json", **options).out)

    def add_setting(self, line):
        self.inventory.write_text(f"{self.inventory.read_text()}  {line}\n")

    def yes(self):
        return "--yes", "--confirm", self.json("survey")["verdict"]["cluster"]

    def served(self):
        with contextlib.closing(Gateway(self.members[0].client_url, scaled_timeout(30))) as gateway:
            return {record.key for record in gateway.read_all("/acked/")}

    def restorable(self, snapshot="latest", **point):
        """Return the keys that a restore would bring back, and its plan."""
        with hosts.open_cluster(self.where) as access:
            plan = plan_request(access, Request(snapshot=snapshot, **point)).plan
            return archiving.keys_in(self.build(access, plan.source)), plan

    def rounds(self, count):
        for _ in range(count):
            self.write(5)
            self.ship()


@pytest.fixture
def start(tmp_path, etcd_dir, monkeypatch):
    (tmp_path / "state").mkdir()
    monkeypatch.setenv("REQUORUM_STATE_DIR", str(tmp_path / "state"))
    sites = []

    def create(size=1, directory=etcd_dir, **settings):
        sites.append(site := Site.start(tmp_path / f"cluster{len(sites)}", directory, size, **settings))
        site.requorum = Requorum(tmp_path / "state")
        return site

    yield create
    for site in sites:
        site.requorum.kill_all()
        site.kill()


def iso(moment):
    return datetime.fromtimestamp(moment, UTC).isoformat()


def test_every_disk_is_lost_and_the_archive_brings_back_the_last_write(start):
    site = start()
    site.write(5)
    assert "starts from the backup" in site("backup", "archive", key=False).out
    site.write(5)
    report = site.json("backup", "archive", key=False)["stores"][0]
    assert (report["entries"], report["new_timeline"]) == (5, "")
    assert all(b"/acked/" not in path.read_bytes() for path in site.objects())
    archived = site.keys()
    site.write(1)
    site.wipe()

    assert "--identity" in site("plan", key=False, code=4).err
    verdict = site.json("survey")["verdict"]
    assert (
        f"writes after {report['complete_at'][:10]} {report['complete_at'][11:19]} UTC may be lost"
        in verdict["summary"]
    )
    site("recover", "--yes", "--confirm", verdict["cluster"], code=3)
    assert site.served() == archived
    assert site.json("backup", "archive")["stores"][0]["new_timeline"] == "the cluster was restored or rebuilt"
    assert len(site.json("backup", "list")["archive"]["periods"]) == 2


@slow
def test_a_time_is_restored_and_queried(start):
    site = start()
    site.rounds(2)
    site.call("auth/user/add", name="late", password="secret")
    site.ship()
    moment, keys, last = iso(time.time()), site.keys(), site.writes[-1]
    time.sleep(1.1)
    site.rounds(1)
    site.back_up()
    site.rounds(1)

    assert len(site.json("diff", f"latest@{moment}", "latest")["changes"]) == 10
    for point in (moment, last.revision):
        assert (
            site.json("extract", "latest", "--prefix", "/acked/", "--at", point, code=(0, 3))["source"]["revision"]
            >= last.revision
        )
    (version,) = site.json("history", "latest", site.writes[-1].key)["versions"]
    assert version["revision"] == site.writes[-1].revision
    assert "the first dated revision" in site("extract", "latest", last.key, "--at", "2d", code=2).err
    assert "covers" in site("diff", "latest@2d", "latest", code=2).err

    result = site("restore", "--at", moment, *site.yes(), code=(0, 3))
    assert "has no later write" in result.err
    assert "after that revision is discarded. Writes acknowledged before " in " ".join(result.err.split())
    assert lacks(result.err + result.out, "may be lost")
    assert "SERVING" in result.err
    assert site.served() == keys
    assert site.call("auth/user/list")["users"] == ["late"]


@slow
def test_a_damaged_object_ends_the_replay_and_is_reported(start):
    site = start()
    site.rounds(4)
    site.back_up()
    site.rounds(3)
    parts = site.json("backup", "verify")["archive"]
    assert [(part["result"], part["compared"]) for part in parts] == [
        ("replayed", ["revision", "keys", "hash"]),
        ("decrypted", []),
    ]
    archiving.flip(site.objects()[-2])
    assert "was altered" in site("backup", "verify", key=False, code=1).err
    keys, plan = site.restorable()
    assert keys == site.keys(25)
    assert "wal-archive-gap" in [reason.code for reason in plan.warning_reasons]

    site.objects()[-2].unlink()
    assert "are missing" in site.json("backup", "list", code=3)["archive"]["gaps"][0]["cause"]
    assert "shipped again" in site.ship().warnings[0]
    assert site.json("backup", "list")["archive"]["gaps"] == []
    site.wipe()
    assert site.restorable()[0] == site.keys()
    assert site.restorable("", at=site.writes[-3].revision)[0] == site.keys(-2)


@slow
def test_an_entry_that_the_archive_cannot_supply_is_not_replaced_by_an_earlier_one(start):
    """The restore has chosen its last entry, and the archive changes before the run reads it again."""
    site = start()
    site.rounds(3)
    site.wipe()
    site.requorum.killed_at(
        "done", "lock", 1, "restore", "latest", "-i", site.inventory, "--identity", site.key, *site.yes()
    )
    resume, damaged = ("resume", site.requorum.run_name(), *site.yes()), site.objects()[-1]
    intact = damaged.read_bytes()
    archiving.flip(damaged)
    assert "of the WAL archive" in site(*resume, code=4).err
    assert not site.members[0].data_dir.exists()
    damaged.write_bytes(intact)
    site(*resume, code=(0, 3))
    assert site.served() == site.keys()


@slow
def test_a_replaced_entry_is_never_archived(start):
    site = start(3)
    site.rounds(1)
    with site.leader_cut_off():
        (report,) = run.archive(site.where)
        assert report.stores[0].error
    site.rounds(1)
    site.wipe()
    assert site.restorable()[0] == site.keys()


@slow
def test_a_stalled_archive_fails_the_check(start):
    site = start()
    site.add_setting("archive: {every: 1s}")
    follower = site.requorum.start("backup", "archive", "--follow", "-i", site.inventory)
    wait_until(site.objects, "the first shipment", 60)
    site.write(3)
    revision = f"-r{site.writes[-1].revision}-"
    wait_until(lambda: revision in site.objects()[-1].name, "the last write")
    follower.send_signal(signal.SIGTERM)
    assert site.requorum.end(follower, code=0).out.count("Archived") == 1
    time.sleep(4)
    assert "wal-archive-stalled" in finding_codes(site.json("check", code=(1, 3), answers=True))
    site("check", "--textfile", metrics := site.root / "check.prom", code=(1, 3), answers=True)
    assert "requorum_backup_store_archive_lag_seconds{" in metrics.read_text()
    site.inventory.write_text(site.inventory.read_text().replace("every: 1s", "every: 1h"))
    assert "wal-archive-lag" in finding_codes(site.json("check", code=(0, 1, 3), answers=True))
    (site.requorum.state / "fleet.yaml").write_text(f"fleet: all\nclusters: [{site.inventory}]\n")
    assert "archive lag" in site.requorum("fleet", "check", code=(0, 1, 3), answers=True).out


def interim_bases(store):
    manifests = [json.loads(path.read_text()) for path in store.glob("prod/*/manifest.json")]
    return [manifest["id"] for manifest in manifests if manifest["interim"]]


@slow
def test_two_archivers_take_one_interim_base_and_the_estimate_counts_from_it(start):
    site = start()
    site.back_up()
    site.rounds(1)
    site.add_setting("archive: {every: 1s, base_after: 100}")
    site.add_setting(f"heartbeat: [touch, {site.root}/beat]")
    site.write(100)
    with contextlib.closing(run.follow(site.where)) as one, contextlib.closing(run.follow(site.where)) as other:
        rounds = (report.stores[0] for _ in range(90) for report in (next(one), next(other)))
        taken = next(shipped.interim_base for shipped in rounds if shipped.interim_base)
    site.rounds(1)
    assert interim_bases(site.store) == [taken]
    assert len({path.parent for path in site.objects()}) == 1
    assert not (site.root / "beat").exists()
    with hosts.open_cluster(site.where) as access:
        report, backups = check_ready(access), check(access).report.backups
    (store,) = backups.stores
    assert store.interim_seconds >= store.newest.age_seconds
    assert "backup-overdue" not in {finding.code for finding in backup_age.findings(backups)}
    stopped = replace(backups, stores=(replace(store, interim_seconds=backups.max_age_seconds + 1),))
    assert "backup-overdue" in {finding.code for finding in backup_age.findings(stopped)}
    work = report.restore.work
    assert work.backup == taken
    assert 5 <= work.entries < 100
    assert work.test_restore_seconds is not None
    assert f"{work.entries} archived entries at an assumed" in readiness_page.markdown(report, ())
    site.wipe()
    assert site.restorable()[0] == site.keys()


def test_a_failed_interim_base_warns_and_is_not_repeated_at_once(start):
    site = start()
    site.back_up()
    site.add_setting("archive: {every: 1s, base_after: 100}")
    spool = site.requorum.state / "spool"
    spool.rmdir()
    spool.touch()
    site.write(100)
    assert [reason.code for reason in site.ship().warning_reasons] == ["backup-not-stored"]
    spool.unlink()
    site.write(1)
    assert site.ship().stores[0].entries
    assert not interim_bases(site.store)


@slow
def test_two_stores_share_an_interim_base_despite_invalid_claims(start):
    site = start()
    stores = site.store, site.root / "second"
    site.inventory.write_text(site.inventory.read_text().replace(f"[{site.store}]", f"[{stores[0]}, {stores[1]}]"))
    site.back_up()
    site.add_setting("archive: {every: 1s, base_after: 100}")
    postdated = json.dumps({"schema": claims.SCHEMA, "token": "", "until": time.time() + 86400})
    for store, claim in zip(stores, (postdated, "damaged"), strict=True):
        (store / "prod/base-claim.json").write_text(claim)
    site.write(100)
    assert "took the interim base" in site("backup", "archive").out
    assert interim_bases(stores[0]) == interim_bases(stores[1])
    assert "verified, interim" in site("backup", "list").out
    first = min(path.parent.name for path in site.store.glob("prod/*/manifest.json"))
    assert f"the backup prod/{first} and the entries" in site("history", "latest", "--since", "1d", code=(0, 3)).err
    assert "to recover from the backup" in site("check", "--ready", code=3).out


def test_the_archive_needs_a_recipient(start):
    site = start()
    site.inventory.write_text(site.inventory.read_text().partition("  recipients")[0])
    assert "always encrypted" in site("backup", "archive", code=2).err
    assert not site.store.exists()


@slow
def test_merging_and_pruning_keep_the_window_restorable(start, monkeypatch):
    site = start()
    site.rounds(2)
    site.write(80)
    site.ship()
    site.back_up()
    site.rounds(3)
    site.back_up()
    monkeypatch.setattr(upkeep, "MERGE_SECONDS", 1)
    monkeypatch.setattr(stages, "STAGE_BYTES", 1)
    site.rounds(1)
    pruned = site.json("backup", "prune", "--keep-last=1", "--keep-archive=1d")["stores"][0]
    assert (pruned["archive_objects"], "archive" in pruned["backups"][-1]["reasons"]) == (0, True)
    keys, plan = site.restorable("", at_time=site.writes[-5].acknowledged)
    assert (keys, plan.restore.discarded.at_most, plan.restore.discarded.exact) == (site.keys(-5), 5, True)
    site("backup", "verify", "--all")
    site.write(80)
    site.ship()
    site.write(1)
    site.back_up()
    site("backup", "verify", code=(0, 3))
    site.rounds(1)
    assert site.json("backup", "prune", "--keep-last=1")["stores"][0]["archive_objects"]
    assert site.json("backup", "list")["archive"]["gaps"] == []
    assert site.restorable()[0] == site.keys()


@slow
def test_a_purged_wal_starts_a_new_timeline_and_the_gap_is_recorded(start):
    site = start(**{"snapshot-count": 20, "max-wals": 1})
    site.rounds(1)
    wal = site.members[0].data_dir / "member/wal"
    site.write(110, size=1_300_000)
    site.write(50)
    wait_until(lambda: not any(wal.glob(f"{0:016x}-*.wal")), "the purge", 90)
    report = site.ship()
    assert "no longer has" in report.stores[0].new_timeline
    assert "cannot be restored" in report.warnings[0]
    assert "no longer has" in site.json("backup", "list")["archive"]["gaps"][0]["cause"]
    site.write(70, size=1_000_000)  # several segments, shipments and stages
    site.ship()
    site.wipe()
    site("restore", "latest", *site.yes(), code=(0, 3), seconds=200)
    assert site.served() == site.keys()


@slow
def test_a_damaged_segment_is_read_from_another_member(start):
    site = start(3)
    site.write(1)
    first = site.ship().stores[0].member
    site.write(20)
    leader = site.members[scenarios.wait_for_leader(site.members)]
    for member in (member for member in site.members if member is not leader):
        with next(member.data_dir.glob("member/wal/*.wal")).open("r+b") as file:
            file.seek(file.read(1 << 20).index(site.writes[10].key.encode()))
            file.write(b"X")
    report = site.ship()
    assert (report.stores[0].member, report.stores[0].new_timeline) == (leader.name, "")
    assert any(first in warning for warning in report.warnings)
    site.wipe()
    assert site.restorable()[0] == site.keys()


@slow
def test_killed_and_concurrent_archivers_and_an_outage_leave_no_gap(start, minio, proxy):
    site, rng = start(), Random(1)
    store = json.dumps({"url": minio.store().url, "endpoint": proxy.endpoint})
    site.inventory.write_text(site.inventory.read_text().replace(str(site.store), store))
    site.rounds(1)

    def follow():
        return site.requorum.start("backup", "archive", "--follow", "--every=1s", "-i", site.inventory)

    steady = follow()
    for number in range(8):
        victim = follow()
        site.write(20)
        proxy.rule = (lambda _: faults.Fault(status=507)) if number == 3 else lambda _: None
        time.sleep(1 + 2 * rng.random())
        if number == 3:
            assert "cannot archive" in site("backup", "archive", code=1, seconds=120).err
        victim.kill()
    steady.kill()
    site.ship()
    assert site.json("backup", "list")["archive"]["gaps"] == []
    site.wipe()
    assert site.restorable()[0] == site.keys()


def _state(url, revision=0):
    with contextlib.closing(Gateway(url)) as gateway:
        gateway.call("/v3/kv/range", {"key": b64("/")})
        hashed = gateway.call("/v3/maintenance/hashkv", {"revision": revision})
        leases = sorted(lease["ID"] for lease in gateway.call("/v3/lease/leases", {}).get("leases", ()))
        users = {
            name: gateway.call("/v3/auth/user/get", {"name": name}).get("roles")
            for name in gateway.call("/v3/auth/user/list", {}).get("users", ())
        }
        roles = gateway.call("/v3/auth/role/list", {}).get("roles")
    return hashed["header"]["revision"], hashed["hash"], leases, users, roles


@slow
@pytest.mark.versions
@pytest.mark.parametrize("version", [etcds.NEWEST, "3.6.16", "3.7.3"])
def test_twenty_points_equal_the_original(start, version):
    site, rng, points = start(3, etcds.directory_for(version), **{"bcrypt-cost": 4}), Random(version), []
    site.rounds(1)
    for number in range(20):
        if number % 7 == 3:
            with site.leader_cut_off():
                assert next(run.archive(site.where)).stores[0].error
        elif number % 7 == 5:
            scenarios.restart_leader(site.members, site.running, site.etcd_dir)
        elif number == 9:
            site.back_up()
        elif number % 6 == 2:
            site.call("kv/compaction", revision=site.writes[-3].revision, physical=True)
        site.write(rng.randrange(3, 30))
        lease = site.call("lease/grant", TTL=3600)["ID"]
        site.call("kv/put", key=b64(f"/leased/{number}"), lease=lease)
        if rng.random() < 0.4:
            site.call("lease/revoke", ID=lease)
        if rng.random() < 0.5:
            site.call("auth/role/add", name=f"role{number}")
            site.call("auth/user/add", name=f"user{number}", password="secret")
            site.call("auth/user/grant", user=f"user{number}", role=f"role{number}")
        site.ship()
        points.append((time.time() + 0.002, _state(site.members[scenarios.wait_for_leader(site.members)].client_url)))
        time.sleep(0.005)
    time.sleep(1)
    site.ship()
    site.wipe()
    copy = Archived(
        site.root / "copy", site.etcd_dir, cluster.write_configs(site.root / "copy", 1, site.etcd_dir, "prod")
    )
    for moment, original in points:
        site.restorable("", at_time=moment)
        copy.restore_by_hand(site.root / "built/db")
        assert _state(copy.members[0].client_url) == original
        copy.kill()


@slow
def test_the_campaign_finds_nothing(monkeypatch, tmp_path):
    monkeypatch.setenv("REQUORUM_STATE_DIR", str(tmp_path))
    reports = [*archives.run_cluster(1, "", [etcds.version_in(etcds.for_tests())], keep=False)]
    assert [finding for report in reports for finding in report.findings] == []
    assert any(report.stated_as_time for report in reports)


@slow
def test_a_store_that_stalls_does_not_hide_the_archive_in_another(start):
    site = start()
    site.rounds(2)
    one = site.inventory.read_text()
    both = one.replace(str(site.store), f"{site.store}, {site.root}/added")
    time.sleep(1)
    site.inventory.write_text(both)
    site.back_up()
    assert [bool(store.new_timeline) for store in site.ship().stores] == [False, True]
    time.sleep(1.1)
    site.inventory.write_text(one)
    site.rounds(2)
    site.inventory.write_text(both)
    site.wipe()
    assert site.restorable()[0] == site.keys()


@slow
def test_a_hole_right_after_the_backup_is_reported(start):
    site = start()
    site.rounds(1)
    site.write(2)
    site.back_up()
    site.rounds(2)
    site.objects()[1].unlink()
    assert "are missing" in site("backup", "verify", code=1).err
    site.wipe()
    assert "wal-archive-gap" in finding_codes(site.json("survey"))
    keys, plan = site.restorable()
    assert keys == site.keys(7)
    assert "wal-archive-gap" in [reason.code for reason in plan.warning_reasons]


def test_an_unreadable_wal_causes_no_backup(start):
    site = start()
    site.write(5)
    with next(site.members[0].data_dir.glob("member/wal/*.wal")).open("r+b") as file:
        file.seek(512)
        file.write(bytes(256))
    assert "unreadable" in site("backup", "archive", code=1).err
    assert not site.store.exists()


@slow
def test_a_wrong_clock_is_reported_and_claims_less(start, monkeypatch):
    site = start()
    site.rounds(1)
    monkeypatch.setattr(source.net, "time", SimpleNamespace(time=lambda: time.time() - 600, monotonic=time.monotonic))
    report = site.ship()
    assert "clock is 600 s ahead of m1's" in report.warnings[0]
    assert report.stores[0].complete_at < iso(time.time() - 590)


@slow
def test_a_cluster_that_came_back_empty_is_pointed_to_the_archive(start):
    site = start()
    site.rounds(3)
    archived, (base,) = site.keys(), site.json("backup", "list")["backups"]
    assert "an ID restores the backup alone" in site("restore", base["id"], "--dry-run", code=(0, 3)).out
    site.wipe()
    time.sleep(1.1)
    site.running = cluster.start(site.members, site.etcd_dir)
    for _ in range(8):  # more than the backup has, and fewer than the archive
        site.call("kv/put", key=b64("new"), value=b64("cluster"))

    refusal = site("plan", code=4).err
    assert "/latest" in refusal
    assert f"restore prod/{base['id']}" not in refusal
    assert "backup create --new-cluster" in site("backup", "archive", code=(1, 4)).err
    assert site.json("backup", "list", code=(0, 3))["archive"]["gaps"] == []
    site.kill()
    for key in (False, True):
        assert "bootstrapped empty" in site("plan", key=key, code=4).err
    assert archived == site.restorable()[0]


@slow
def test_two_stores_share_a_base_and_supply_each_other(start):
    site = start()
    second = site.root / "second"
    site.inventory.write_text(site.inventory.read_text().replace(f"[{site.store}]", f"[{site.store}, {second}]"))
    site.rounds(4)
    listing = site.json("backup", "list")
    assert (len(listing["backups"]), listing["archive"]["gaps"]) == (1, [])
    site("backup", "verify")
    assert "only the newest backup" in site("history", "latest", "--since", "1d", code=(0, 3)).err
    archiving.flip(site.objects()[-2])
    assert site.restorable()[0] == site.keys()
    second.rename(site.root / "unmounted")
    assert "they are gone" in site("backup", "archive", code=3).err


@slow
@pytest.mark.parametrize("fault", [archiving.flip, Path.unlink])
def test_the_archive_continues_a_reverted_disk_past_a_damaged_object(start, fault):
    """The disk has the object's entries, but shares none with the objects after it. The db has not saved them yet."""
    site = start(**{"backend-batch-interval": 3600 * 10**9})
    site.rounds(2)
    damaged, data_dir = site.objects()[-1], site.members[0].data_dir
    site.kill()
    subprocess.run(["cp", "-a", "--sparse=always", data_dir, site.root / "image"], check=True)
    site.running = cluster.start(site.members, site.etcd_dir)
    site.rounds(2)
    site.wipe()
    (site.root / "image").rename(data_dir)
    fault(damaged)
    with hosts.open_cluster(site.where) as access:
        verdict = decide(survey_hosts(access, in_full=True))
        assert verdict.kind == "undecided"
        assert archiving.keys_in(site.build(access, verdict.sources[0])) == site.keys()
