"""A fleet ships its clusters' WAL archives, and reports those that do not ship."""

import contextlib
import queue

import pytest

from requorum.features.fleet.definition import fleet_file
from requorum.features.fleet.local.archivers import Archivers
from requorum.features.fleet.local.records import DirectoryRecords
from requorum.hosts.ssh.logins import SHARED_SLOTS
from requorum.operations.hosts import HostSelection
from tests.cli.process import wait_until, warning_codes
from tests.features.backups import recovery_site
from tests.features.fleet.test_agreement import fleet_of
from tests.limits import scaled_timeout

pytestmark = pytest.mark.etcd
sites = recovery_site.sites


@pytest.fixture
def settings(tmp_path):
    (tmp_path / "store").mkdir()
    (_, recipient), _ = recovery_site.new_key(tmp_path / "key")
    return {"stores": [tmp_path / "store"], "recipients": [recipient], "archive": {"every": "1s"}}


@pytest.mark.slow
def test_followed_writes_survive_the_loss_of_every_disk(sites, settings, tmp_path):
    site, plain = sites(), sites("plain", start=False)
    site.configure(**settings)
    fleet = fleet_of(site, tmp_path, prod=site.cluster.inventory, plain=plain.cluster.inventory, lost=tmp_path / "lost")

    def shipments():
        return {*tmp_path.glob("store/*/wal/*/*.wal")}

    service = site.requorum.start("fleet", "archive", "--follow", "-f", tmp_path / "fleet.yaml")
    wait_until(shipments, "the archive begins", 120)
    keys, earlier = site.write(), shipments()
    wait_until(lambda: len(shipments() - earlier) > 2, "the writes are shipped", 120)
    service.terminate()
    ended = site.requorum.end(service, code=0)
    assert ("prod: ok" in ended.out, "plain" in ended.out, "warning: lost:" in ended.err) == (True, False, True)
    site.wipe()
    fleet("recover", "prod", "--dry-run", "--identity", tmp_path / "key")
    fleet("approve", "prod", "--yes", "--confirm", "prod", "--identity", tmp_path / "key")
    assert site.served() == keys


def test_archivers_follow_the_inventories(sites, settings, tmp_path, request):
    site, shown = sites(start=False), queue.SimpleQueue()
    fleet_of(site, tmp_path, prod=site.cluster.inventory)
    clusters = fleet_file.load(tmp_path / "fleet.yaml").clusters
    request.addfinalizer(lambda: setattr(SHARED_SLOTS, "limit", 0))
    with contextlib.closing(Archivers(DirectoryRecords(tmp_path / "records"), HostSelection(), shown.put)) as archivers:
        (idle,) = archivers.update(clusters)
        site.configure(**settings)
        assert archivers.update(clusters) == []
        assert shown.get(timeout=scaled_timeout(60)).code
        site.cluster.start()
        while shown.get(timeout=scaled_timeout(120)).code:
            pass
        site.configure(**settings | {"archive": "yes"})
        assert archivers.update(clusters)[0].startswith("prod: ")
        assert archivers.update(()) == [idle]


@pytest.mark.slow
def test_two_clusters_cannot_begin_an_archive_under_one_name(sites, settings, tmp_path):
    first, second, plain = sites(), sites(), sites("plain", start=False)
    for site in (first, second):
        site.configure(**settings)
    fleet = fleet_of(first, tmp_path, a=first.cluster.inventory, b=second.cluster.inventory, c=plain.cluster.inventory)
    assert [row["results"][0]["code"] for row in fleet("archive")] == ["store-other-cluster", "", ""]


def test_schedule_reports_an_archive_that_never_ran(sites, settings):
    site = sites()
    site.requorum.in_process = True
    site.configure(**settings | {"archive": {"every": "1h"}})
    assert warning_codes(site.json("backup", "schedule", "--show")) == ["not-scheduled", "run-failed"]
    site.json("backup", "archive")
    assert warning_codes(site.json("backup", "schedule", "--show")) == ["not-scheduled"]


@pytest.mark.slow
def test_an_archive_that_never_ran_or_stalled_is_not_ok(sites, settings, tmp_path):
    site = sites()
    site.requorum.in_process = True
    site.configure(**settings | {"archive": {"every": "1h"}})
    fleet = fleet_of(site, tmp_path, prod=site.cluster.inventory)
    for command in ("backup", "check", "status"):
        (row,) = fleet(command)
        assert (row["state"], row["archive"], row["next"][0]["argv"][2]) == ("warning", "never", "archive"), row
    table = site.requorum("fleet", "status", "-f", tmp_path / "fleet.yaml", code=3).out
    assert (" never " in table, "--follow -f" in table) == (True, True), table
    assert fleet(*row["next"][0]["argv"][2:])[0]["state"] == "ok"
    assert fleet("status")[0]["next"][0]["argv"][2] == "check"
    (row,) = fleet("backup")
    assert (row["state"], row["archive"]) == ("ok", "shipped")
    site.configure(**settings)
    wait_until(lambda: fleet("check")[0]["archive_problem"], "the archive stalls", 120)
    assert fleet("backup")[0]["state"] == "warning"
