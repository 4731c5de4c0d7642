"""Hung programs are reported or interrupted, along with their children, and the run can be resumed."""

import os
import re
import shutil
import signal
import subprocess
from pathlib import Path

import pytest

from requorum.hosts.system import processes

from . import clusters
from .clusters import Cluster
from .process import Requorum, wait_until

pytestmark = pytest.mark.etcd


def _install_hanging_binaries(directory: Path, etcd_dir: Path) -> Path:
    """Install etcd binaries whose etcdctl hangs during the build. Return the marker file that enables the hang."""
    directory.mkdir()
    (directory / "etcd").symlink_to(etcd_dir / "etcd")
    marker = directory / "hangs"
    marker.touch()
    hang = f"setsid sleep 98765 & echo $! > {directory}/child; wait"
    (directory / "etcdctl").write_text(
        f'#!/bin/sh\nif [ -S localhost:1 ] && [ -e {marker} ]; then {hang}; fi\nexec {etcd_dir}/etcdctl "$@"\n'
    )
    (directory / "etcdctl").chmod(0o755)
    return marker


def test_single_interrupt_kills_a_hung_program_and_its_children(
    requorum: Requorum, one: Cluster, tmp_path: Path
) -> None:
    clusters.corrupt_wal(one.first)
    before, marker = one.disks(), _install_hanging_binaries(tmp_path / "programs", one.etcd_dir)
    child = requorum.start("recover", "-i", one.inventory, "--etcd-dir", marker.parent, *one.yes)
    pid = marker.parent / "child"
    wait_until(lambda: pid.exists() and pid.read_text().strip(), "the build hangs", 120)
    child.send_signal(signal.SIGINT)
    ended = requorum.end(child, code=7, seconds=60)
    assert "interrupted" in ended.err
    assert f"requorum resume {requorum.run_name()}" in ended.hint
    wait_until(lambda: "98765" not in processes.read_command_line(int(pid.read_text())), "its child is ended")
    assert one.disks() == before
    marker.unlink()
    requorum("resume", requorum.run_name(), *one.yes, code=0)
    assert one.revision() > 100


def test_interrupted_rollback_can_be_rerun(requorum: Requorum, one: Cluster) -> None:
    """The exit code must not be 130, which would mean that nothing was changed."""
    clusters.corrupt_wal(one.first)
    before = one.disks()
    requorum("recover", "-i", one.inventory, *one.yes, code=0)
    run = requorum.run_name()
    child = requorum.start("rollback", run, *one.yes, "--discard-writes", 9)
    wait_until(lambda: '"rolling back"' in requorum.journal(), "the rollback has begun", 60)
    child.send_signal(signal.SIGINT)
    child.wait(60)
    assert child.returncode in (0, 7)
    ended = requorum.end(child, code=child.returncode)
    if ended.code:
        assert f"requorum rollback {run}" in ended.hint
        requorum("rollback", run, *one.yes, code=0)
    assert one.disks() == before


@pytest.mark.slow
def test_suspended_etcd_is_reported_with_a_working_fix(requorum: Requorum, one: Cluster) -> None:
    requorum.killed_at("done", "start", 1, "recover", "-i", one.inventory, *one.yes)
    (holder,) = processes.find_holders([one.data])
    os.kill(holder.pid, signal.SIGSTOP)
    ended = requorum("resume", requorum.run_name(), *one.yes, code=7, seconds=60)
    assert f"etcd (pid {holder.pid}) was suspended by a signal" in ended.err
    (command,) = re.findall(r"kill -CONT \d+", ended.hint)
    subprocess.run(["/bin/sh", "-c", command], check=True, timeout=10)
    requorum("resume", requorum.run_name(), *one.yes, code=0)
    assert one.revision() > 100


@pytest.mark.root
@pytest.mark.slow
def test_etcd_blocked_on_disk_io_is_reported_and_the_run_resumes(requorum: Requorum, one: Cluster) -> None:
    disk, image = one.root / "disk", one.root / "disk.img"
    disk.mkdir()
    with image.open("wb") as file:
        file.truncate(300 * clusters.MB)
    subprocess.run(["mkfs.ext4", "-q", image], check=True, timeout=30)
    subprocess.run(["mount", "-o", "loop", image, disk], check=True, timeout=30)
    shutil.move(one.wal.parent, disk / "wal")
    one.set(one.first, wal_dir=str(disk / "wal"))
    child = requorum.stopped_at("begin", "start", 1, "recover", "-i", one.inventory, *one.yes)
    subprocess.run(["fsfreeze", "-f", disk], check=True, timeout=30)
    try:
        child.send_signal(signal.SIGCONT)
        ended = requorum.end(child, code=7, seconds=120)
    finally:
        subprocess.run(["fsfreeze", "-u", disk], check=True, timeout=30)
    assert "blocked on disk I/O" in ended.err
    assert f"requorum resume {requorum.run_name()}" in ended.hint
    requorum("resume", requorum.run_name(), *one.yes, code=0)
    assert one.revision() > 100


@pytest.mark.slow
def test_slow_hash_does_not_time_out(requorum: Requorum, one: Cluster, tmp_path: Path) -> None:
    """etcd reads the whole db to hash it, which can take longer than the timeout for other requests."""
    directory = tmp_path / "programs"
    directory.mkdir()
    for name in ("etcd", "etcdutl"):
        (directory / name).symlink_to(one.etcd_dir / name)
    (directory / "etcdctl").write_text(
        f'#!/bin/sh\ncase "$*" in *hashkv*) sleep 16; esac\nexec {one.etcd_dir}/etcdctl "$@"\n'
    )
    (directory / "etcdctl").chmod(0o755)
    requorum("recover", "-i", one.inventory, "--etcd-dir", directory, *one.yes, code=0)
