"""A full disk causes a clear error and no data loss, and the run can continue once space is freed."""

import os
import shutil
import signal
import subprocess
from pathlib import Path

import pytest

from requorum.features.rehearsal import wreck
from requorum.hosts.system import member_files

from . import clusters
from .clusters import MB, Cluster
from .process import Requorum

pytestmark = [pytest.mark.root, pytest.mark.etcd]

PAGE = 4096


def _move_to_tmpfs(one: Cluster) -> Path:
    """Corrupt the WAL, and move the data dir to a resizable tmpfs."""
    clusters.corrupt_wal(one.first)
    disk = one.root / "disk"
    one.mount_tmpfs(disk, "size=900m")
    subprocess.run(["cp", "-a", "--sparse=always", one.data, disk / "data"], check=True, timeout=30)
    shutil.rmtree(one.data)
    one.data.symlink_to(disk / "data")
    return disk


def _resize(cluster: Cluster, size: int) -> None:
    """Resize the data dir's file system to ``size`` bytes."""
    options = f"remount,size={size}"
    subprocess.run(["mount", "-o", options, cluster.mounts[0]], check=True, capture_output=True, timeout=10)


@pytest.mark.slow
@pytest.mark.parametrize("free", [0, 4 * PAGE, 6 * PAGE, 8 * PAGE, MB, 70 * MB])
def test_recovery_on_a_nearly_full_disk_finishes_once_space_is_freed(
    requorum: Requorum, one: Cluster, free: int
) -> None:
    disk = _move_to_tmpfs(one)
    before, configs = wreck.fingerprint(disk / "data"), one.configs()
    usage = os.statvfs(disk)
    _resize(one, (usage.f_blocks - usage.f_bfree) * usage.f_frsize + free)
    child = requorum.start("recover", "-i", one.inventory, *one.yes)
    child.wait(60)
    ended = requorum.end(child, code=child.returncode)
    assert ended.code in (1, 7)
    assert "disk space" in ended.err or "No space left" in ended.err
    assert ended.hint
    assert wreck.fingerprint(disk / "data") == before
    _resize(one, 900 * MB)
    if ended.code == 1:
        assert one.configs() == configs
        requorum("recover", "-i", one.inventory, *one.yes, code=0)
    else:
        requorum("resume", requorum.run_name(), *one.yes, code=0)
    assert one.revision() > 100
    run = next(path.parent.name for path in disk.glob("data.requorum/*/old"))
    assert wreck.fingerprint(disk / "data.requorum" / run / "old") == before


def test_run_finishes_without_space_for_the_final_snapshot(requorum: Requorum, one: Cluster) -> None:
    disk = _move_to_tmpfs(one)
    child = requorum.stopped_at("done", "prove", 1, "recover", "-i", one.inventory, *one.yes)
    usage = os.statvfs(disk)
    _resize(one, (usage.f_blocks - usage.f_bfree + 2) * usage.f_frsize)
    child.send_signal(signal.SIGCONT)
    ended = requorum.end(child, code=3)
    assert "a snapshot of the recovered cluster could not be saved" in ended.out + ended.err
    assert "finished" in requorum("runs", "-i", one.inventory, code=0).out.split()
    assert one.revision() > 100


def test_a_lack_of_inodes_is_named(one: Cluster) -> None:
    disk = one.root / "disk"
    one.mount_tmpfs(disk, "size=10m,nr_inodes=2")
    (disk / "data").mkdir()
    assert "no free inodes" in member_files.probe_set_aside(disk / "data", disk / "data.requorum/run", 0)
