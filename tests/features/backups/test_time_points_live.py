"""Every command turns a time into the same state, with real clusters."""

import json
import shutil
import time
from dataclasses import replace

import pytest

from requorum.features.objects.commands import queries
from requorum.features.objects.commands.opening import Inputs
from requorum.features.objects.selection import Selector
from requorum.features.rehearsal import cluster
from requorum.features.rehearsal.gateway import b64
from requorum.features.restore.restore import Request, plan_request
from requorum.operations import hosts
from tests.features.backups import test_archive
from tests.features.backups.test_archive import iso

pytestmark = pytest.mark.etcd
start = test_archive.start


def plan_at(site, moment, *, key=True):
    with hosts.open_cluster(site.where if key else replace(site.where, identities=())) as access:
        return plan_request(access, Request(snapshot="", at_time=moment)).plan


def stored_at(site, moment):
    return queries.diff(f"latest@{iso(moment)}", "latest", Selector(), Inputs(where=site.where)).a.revision


def now():
    time.sleep(0.01)  # a shipment's time is rounded up
    return time.time()


def renew(site):
    """Renew a Lease. Return the revision, and a time by which its timestamp shows it to be written."""
    for _ in range(2):
        spec = {"holderIdentity": "n", "renewTime": iso(time.time())}
        lease = {"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": "n"}, "spec": spec}
        header = site.call("kv/put", key=b64("/registry/leases/ns/n"), value=b64(json.dumps(lease)))["header"]
    time.sleep(3.1)
    return int(header["revision"]), now()


def test_timestamps_date_the_disks_the_archive_and_a_later_backup_alike(start):
    site = start()
    site.rounds(1)
    revision, moment = renew(site)
    site.write(2)
    assert plan_at(site, moment).source.revision == revision  # the archiver has stalled
    site.ship()
    rewind = plan_at(site, moment).restore.at
    assert (rewind.revision, rewind.users, stored_at(site, moment)) == (revision, "revision", revision)
    listed = queries.history("latest", Selector(), Inputs(where=site.where), since=moment)
    assert listed.versions[0].revision == revision + 1
    site.back_up()
    site.wipe()
    shutil.rmtree(site.objects()[0].parent)
    assert plan_at(site, moment).source.revision == stored_at(site, moment) == revision


@pytest.mark.slow
def test_a_time_after_the_archive_or_a_hole_keeps_what_survives(start):
    site = start()
    site.rounds(4)
    moment, shipped = now() + 1, site.writes[-1].revision
    time.sleep(1)
    site.write(1)
    plan = plan_at(site, moment)
    assert (plan.source.revision, plan.restore.at.users) == (shipped, "revision")
    assert "wal-archive-gap" in [reason.code for reason in plan.warning_reasons]
    assert plan_at(site, moment, key=False).source.revision == shipped
    site.objects()[2].unlink()
    assert plan_at(site, moment).source.revision == shipped

    before_hole = site.writes[9].revision
    site.wipe()
    site.running = cluster.start(site.members, site.etcd_dir)
    site.write(30)  # the same cluster ID, indexes and revisions, which the shipments must not date
    source = plan_at(site, moment).source
    assert (source.db_origin, source.revision, stored_at(site, moment)) == ("stored-backup", before_hole, before_hole)


@pytest.mark.slow
def test_a_time_before_authentication_was_enabled(start):
    site = start(**{"bcrypt-cost": 4})
    site.rounds(2)
    moment = now()
    site.ship()
    site.call("auth/user/add", name="root", password="secret")
    site.call("auth/user/grant", user="root", role="root")
    site.call("auth/enable")
    site.kill()
    assert not plan_at(site, moment).auth_enabled


def test_the_way_past_an_unread_store_keeps_the_archive(start):
    site = start()
    site.rounds(2)
    site.wipe()
    site.inventory.write_text(
        site.inventory.read_text().replace(f"[{site.store}]", f"[{site.store}, {site.root}/away]")
    )
    refusal = site("restore", "latest", "--yes", "--confirm", "prod-00000000", code=4).err
    assert f"restore latest --store {site.store}" in " ".join(refusal.split())
