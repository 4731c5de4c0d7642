"""Recoveries that need an inventory, because they use an earlier run's files or start from an empty data dir."""

import shutil
import subprocess
from contextlib import closing

import pytest

from requorum.features.rehearsal.gateway import Gateway
from tests.cli.process import Requorum

from .recording import record
from .scene import corrupt

pytestmark = pytest.mark.slow


@pytest.fixture
def etcd(tmp_path_factory, etcd_dir):
    with record(tmp_path_factory, etcd_dir) as recorder:
        recorder.puts("early", 20)
        recorder.save("early")
        yield recorder


def recover(etcd, *options):
    """Recover the stopped cluster, check that it serves every acknowledged write, and return the report."""
    requorum, options = Requorum(etcd.root), ("-i", etcd.root / "live/inventory.yaml", *options)
    name = requorum.json("plan", *options)["cluster"]
    report = requorum.json("recover", *options, "--yes", "--confirm", name, code=(0, 3))
    with closing(Gateway(etcd.members[0].client_url)) as gateway:
        assert {kv.key: (kv.value, kv.mod_revision, kv.lease) for kv in gateway.read_all()} == etcd.keys
    return report


@pytest.mark.parametrize("bumped", [False, True])
def test_wal_is_replayed_onto_the_snapshot_that_a_recovery_saved(etcd, bumped):
    data = etcd.members[0].data_dir
    etcd.stop()
    if bumped:
        shutil.rmtree(data / "member/wal")
    else:
        corrupt(data, 10)
    first = recover(etcd)
    assert bool(first["bump"]) == bumped
    etcd.puts("late", 40)
    etcd.stop()
    (data / "member/snap/db").unlink()
    argv = [etcd.etcd_dir / "etcd", "--config-file", etcd.members[0].config]
    assert subprocess.run(argv, capture_output=True, timeout=60, check=False).returncode
    assert (data / "member/snap/db").exists(), "a supervisor restarts etcd, which leaves an empty db"
    report = recover(etcd)
    assert report["source"].endswith("proven.db + WAL")
    assert report["predicted_lost_max"] == 0
    etcd.puts("last", 10)
    etcd.save("last")
    etcd.stop()
    shutil.rmtree(data / "member")
    backup = etcd.moments["last"].backup
    assert recover(etcd, "--snapshot", backup)["source"] == f"snapshot {backup}", "the set-aside WALs raise no question"


def test_set_aside_wal_alone_is_replayed_onto_a_backup(etcd):
    data = etcd.members[0].data_dir
    etcd.puts("late", 20)
    etcd.stop()
    corrupt(data, 10)
    (data / "member/snap/db").unlink()
    (data / "member").rename(data / "member.bak")
    backup = etcd.moments["early"].backup
    assert recover(etcd, "--snapshot", backup, "--source", f"snapshot {backup} + WAL")["bump"]
