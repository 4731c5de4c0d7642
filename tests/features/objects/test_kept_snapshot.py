"""``live`` keeps the snapshot that has the only copy of deleted values."""

import shlex
import subprocess
from pathlib import Path

import pytest

from requorum.features.rehearsal.gateway import b64
from tests.damage.cases import fill_wal_file
from tests.features.backups import recovery_site

pytestmark = pytest.mark.etcd
sites = recovery_site.sites


def delete(site, keys):
    for key in keys:
        site.cluster.call("/v3/kv/deleterange", key=b64(key))


def test_values_that_are_older_than_the_wal_outlive_a_compaction(sites):
    site = sites(start=False)
    site.cluster.set(site.cluster.first, snapshot_count="20")
    site.cluster.start()
    old = site.write()
    fill_wal_file(site.cluster.first)
    recent = site.write(30) - old
    min(site.cluster.data.glob("member/wal/*.wal")).unlink()

    delete(site, recent)
    assert site.json("history", "live", "--deleted")["kept_snapshot"] == ""
    before_deletion = site.cluster.revision()
    delete(site, old)
    kept = Path(site.json("history", "live", "--deleted")["kept_snapshot"])
    assert (kept.stat().st_mode & 0o777, kept.parent.stat().st_mode & 0o777) == (0o600, 0o700)

    site.write()
    site.cluster.call("/v3/kv/compaction", revision=site.cluster.revision(), physical=True)
    site.cluster.call("/v3/maintenance/defragment")
    items = site.json("extract", "live", "--deleted", "--prefix", "/history/")["items"]
    assert old <= {item["value"] for item in items}

    plan = site.json("restore", "--at", str(before_deletion), "--dry-run")
    assert plan["restore"]["snapshot"] == str(kept)

    another = site.cluster.inventory.with_name("another.yaml")
    another.write_text(site.cluster.inventory.read_text())
    (item,) = site.requorum.json("status", "-i", another, code=(0, 3))["items"]
    assert (item["kind"], item["paths"]) == ("kept-snapshot", [str(kept)])
    subprocess.run(shlex.split(item["command"]), check=True)
    assert site.json("status")["items"] == []


@pytest.mark.slow
def test_a_snapshot_of_another_timeline_does_not_count_as_kept(sites):
    site, kept = sites(start=False), []
    for timeline in ("first", "second"):
        site.cluster.start()
        site.cluster.call("/v3/kv/put", key=b64("/old"), value=b64(timeline))
        fill_wal_file(site.cluster.first)
        site.write(30)
        min(site.cluster.data.glob("member/wal/*.wal")).unlink()
        delete(site, ["/old"])
        kept.append(Path(site.json("history", "live", "--deleted")["kept_snapshot"]))
        assert timeline.encode() in kept[-1].read_bytes()
        site.cluster.kill()
        site.wipe()
    assert kept[0] != kept[1]
    assert kept[0].exists()
