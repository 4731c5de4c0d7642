"""Programs that hang: one Ctrl-C ends them, with whatever they had started, and the run goes on later."""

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


def _hanging(folder: Path, etcd_dir: Path) -> Path:
    """etcd's programs; restoring a snapshot hangs as long as the file that is returned is there."""
    folder.mkdir()
    for name in ("etcd", "etcdctl"):
        (folder / name).symlink_to(etcd_dir / name)
    mark = folder / "hangs"
    mark.touch()
    hang = f"setsid sleep 98765 & echo $! > {folder}/child; wait"
    (folder / "etcdutl").write_text(
        f'#!/bin/sh\nif [ "$1" = snapshot ] && [ -e {mark} ]; then {hang}; fi\nexec {etcd_dir}/etcdutl "$@"\n'
    )
    (folder / "etcdutl").chmod(0o755)
    return mark


def test_one_ctrl_c_ends_what_hangs(requorum: Requorum, one: Cluster, tmp_path: Path) -> None:
    """It ends with 7 and the command that goes on; nothing that hangs is left behind."""
    clusters.spoil_log(one.first)
    before, mark = one.disks(), _hanging(tmp_path / "programs", one.etcd_dir)
    child = requorum.start("recover", "-i", one.inventory, "--etcd-dir", mark.parent, *one.yes)
    pid = mark.parent / "child"
    wait_until(lambda: pid.exists() and pid.read_text().strip(), "the restore hangs", 120)
    child.send_signal(signal.SIGINT)
    ended = requorum.end(child, code=7, seconds=60)
    assert "interrupted" in ended.err
    assert f"requorum resume {requorum.run_name()}" in ended.hint
    wait_until(lambda: "98765" not in processes.read_command_line(int(pid.read_text())), "its child is ended")
    assert one.disks() == before
    mark.unlink()
    requorum("resume", requorum.run_name(), *one.yes, code=0)
    assert one.revision() > 100


def test_one_ctrl_c_ends_a_rollback(requorum: Requorum, one: Cluster) -> None:
    """Not with 130, which would say that nothing was changed; the same command goes on."""
    clusters.spoil_log(one.first)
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
def test_an_etcd_that_was_stopped(requorum: Requorum, one: Cluster) -> None:
    """It is not taken for one that runs: ``resume`` says what lets it go on, and that is so."""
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
def test_an_etcd_whose_disk_does_not_answer(requorum: Requorum, one: Cluster) -> None:
    """It waits in a state that no signal ends: that is said, and once the disk answers the run goes on."""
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
def test_a_hash_that_takes_long_does_not_hang(requorum: Requorum, one: Cluster, tmp_path: Path) -> None:
    """etcd reads its whole db for it: with gigabytes that takes longer than any other answer may."""
    folder = tmp_path / "programs"
    folder.mkdir()
    for name in ("etcd", "etcdutl"):
        (folder / name).symlink_to(one.etcd_dir / name)
    (folder / "etcdctl").write_text(
        f'#!/bin/sh\ncase "$*" in *hashkv*) sleep 16; esac\nexec {one.etcd_dir}/etcdctl "$@"\n'
    )
    (folder / "etcdctl").chmod(0o755)
    requorum("recover", "-i", one.inventory, "--etcd-dir", folder, *one.yes, code=0)
