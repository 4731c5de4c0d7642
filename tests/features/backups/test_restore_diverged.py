"""An unattended ``restore latest`` replaces a serving cluster that has left the backups' timeline."""

import subprocess

import pytest

from requorum.features.rehearsal import cluster
from requorum.features.rehearsal.gateway import b64
from tests.features.backups import test_archive

pytestmark = pytest.mark.etcd
start = test_archive.start
slow = pytest.mark.slow
DURABLE = {"unsafe-no-fsync": "false"}
"""Without fsync, the disks prove no count."""


def put(site, value, count):
    for number in range(count):
        header = site.call("kv/put", key=b64(f"/a-same/{number}"), value=b64(value))["header"]
    return header["revision"]


def go_back(site, how):
    """Archive a cluster, and then start it empty, or with its first three writes."""
    data_dir = site.members[0].data_dir
    lease = site.call("lease/grant", TTL=3600)["ID"]
    if how != "wiped":
        site.call("kv/put", key=b64("/a-leased"), lease=lease)
        site.write(1)
        site.call("kv/put", key=b64("/a-beat"), value=b64("0"))
        site.save_snapshot(site.root / "old.db")
        subprocess.run(["cp", "-a", "--sparse=always", data_dir, site.root / "image"], check=True)
    put(site, "real", 5)
    site.rounds(2)
    if how == "restored":
        site.restore_by_hand(site.root / "old.db")
        return
    site.wipe()
    if how == "reverted":
        (site.root / "image").rename(data_dir)
    site.running = cluster.start(site.members, site.etcd_dir)


@pytest.mark.parametrize(
    ("how", "writes", "compacted"),
    [
        ("wiped", 3, False),
        pytest.param("wiped", 30, True, marks=slow),
        pytest.param("reverted", 30, False, marks=slow),
        pytest.param("restored", 3, False, marks=slow),
    ],
)
def test_the_preview_states_the_final_loss(start, how, writes, compacted):
    site = start(**DURABLE)
    go_back(site, how)
    revision = put(site, "other", writes)
    if compacted:
        site.call("kv/compaction", revision=revision, physical=True)
    plan = site.json("restore", "latest", "--dry-run")
    report = site.json("restore", "latest", "--yes", "--confirm", plan["cluster"], code=3)
    assert site.served() == site.keys()
    before, after = plan["restore"], report["restore"]
    assert before["discarded"]["at_most"] == writes
    assert writes <= after["discarded"]["at_most"] < int(revision)  # the second count may begin at revision 1


@slow
def test_a_write_after_the_preview_does_not_move_the_fork_point(start):
    site = start(**DURABLE)
    go_back(site, "restored")
    put(site, "other", 1)
    site.call("kv/put", key=b64("/other"))
    yes = (*site.yes(), "--identity", site.key)
    site.requorum.killed_at("done", "lock", 1, "restore", "latest", "-i", site.inventory, *yes)
    site.call("kv/put", key=b64("/a-beat"), value=b64("1"))
    site.requorum.json("resume", site.requorum.run_name(), *yes, code=3)
    assert site.served() == site.keys()
