"""A plan takes the revision that the shipments record, and the temporary etcd must reach it."""

import contextlib
import re
import shlex
import threading
from dataclasses import replace

import pytest

from requorum.etcd.replay import simulate
from requorum.etcd.wal import waldir
from requorum.features.backups.archive import shipments
from requorum.features.rehearsal.gateway import b64
from requorum.features.restore import restore
from requorum.hosts.parallel import in_background
from requorum.operations import hosts
from requorum.operations.operator import Operator
from requorum.survey.compare import recorded
from tests.features.backups import test_archive

pytestmark = pytest.mark.etcd
start = test_archive.start


def write_and_fail(site):
    site.write(3)
    never = {"key": b64("/absent"), "target": "VERSION", "version": 5}
    site.call("kv/txn", compare=[never], success=[{"request_put": {"key": b64("/absent")}}])


@contextlib.contextmanager
def busy(site):
    done = threading.Event()

    def keep_writing():
        while not done.is_set():
            write_and_fail(site)

    with in_background(keep_writing) as writing:
        try:
            yield
        finally:
            done.set()
    writing.result()


def record(site, reached):
    """Replace the bounds in the last shipment."""
    path = site.objects()[-1]
    (shipment,) = shipments.parse([path.read_bytes()])
    path.write_bytes(replace(shipment, header=replace(shipment.header, reached=reached)).encode())


@pytest.mark.slow
def test_the_bounds_hold_while_clients_write(start):
    site = start()
    site.rounds(1)
    with busy(site):
        for _ in range(6):
            site.ship()
    site.ship()
    site.kill()
    entries = waldir.read_log(str(site.members[0].data_dir / "member/wal")).entries.values()
    writes = simulate.Store(1, 0, {}, set()).apply(entries).writes
    headers = [shipment.header for path in site.objects() for shipment in shipments.parse([path.read_bytes()])]
    for header in (header for header in headers if header.reached[0]):
        assert header.reached[0] <= 1 + sum(index <= header.last for index in writes) <= header.reached[1]
    assert (site.writes[-1].revision,) * 2 in [header.reached for header in headers]


@pytest.mark.slow
def test_a_long_replay_is_simulated_only_if_the_record_is_not_enough(start, monkeypatch):
    monkeypatch.setattr(recorded, "QUICK_ENTRIES", 0)
    site = start()
    site.rounds(1)
    write_and_fail(site)
    site.ship()
    revision = site.writes[-1].revision

    def planned():
        keys, plan = site.restorable("latest")
        assert keys == site.keys()
        return plan.source.recorded_revision, plan.source.revision, plan.source.revision_exact

    assert planned() == (revision, revision, True)
    record(site, (revision - 1, revision + 9))
    assert planned() == (0, revision, True)  # the serving cluster's loss must be counted
    site.wipe()
    assert planned() == (revision - 1, revision + 1, False)
    for unusable in ((0, 0), (revision + 9, revision + 9)):
        record(site, unusable)
        assert planned() == (0, revision, True)


def test_a_replay_that_misses_the_recorded_revision_moves_no_data(start):
    site = start()
    site.rounds(1)
    write_and_fail(site)
    site.ship()
    revision = site.writes[-1].revision
    record(site, (revision + 1, revision + 1))
    site.wipe()
    error = " ".join(site("restore", "latest", *site.yes(), code=7).err.split())
    assert f"reached revision {revision}, but the WAL archive recorded revision {revision + 1}" in error
    assert not (site.members[0].data_dir / "member").exists()
    site.requorum(*shlex.split(re.search("`requorum (rollback .*?)`", error)[1]), *site.yes(), code=(0, 3))
    site("restore", "latest", *re.search("repeat your command with `(.*?)`", error)[1].split(), *site.yes(), code=3)
    assert site.served() == site.keys()


@pytest.mark.slow
def test_a_range_is_restored_after_an_earlier_bump(start, monkeypatch):
    monkeypatch.setattr(recorded, "QUICK_ENTRIES", 0)
    site = start()
    for _ in range(2):
        site.rounds(1)
        write_and_fail(site)
        site.ship()
        revision = site.writes[-1].revision
        record(site, (revision - 1, revision + 1))
        site.wipe()
        with hosts.open_cluster(site.where) as access:
            plan = restore.plan_request(access, restore.Request(snapshot="latest")).plan
            assert plan.least_revision == revision - 1 + plan.bump
            assert plan.start_over == "requorum restore latest"
            report = restore.restore(access, "latest", Operator(yes=True, confirm=plan.cluster))
        assert report.restore.at.revision == revision
        assert site.served() == site.keys()
