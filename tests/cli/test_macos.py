"""Real commands in an interpreter without Linux's calls and paths. tests/lab/test_platforms.py adds real hosts."""

import subprocess
import sys
from pathlib import Path

import pytest

from .process import Requorum

LIKE_MACOS = str(Path(__file__).parents[1] / "like_macos")


@pytest.fixture
def mac(tmp_path):
    (tmp_path / "mac").mkdir()
    runner = Requorum(tmp_path / "mac", more={"PYTHONPATH": LIKE_MACOS})
    yield runner
    runner.kill_all()


def test_a_db_verifies_as_on_linux(mac, requorum, disks):
    words = ("inspect", disks / "m1/data/member/snap/db", "--verify")
    assert mac.json(*words) == requorum.json(*words)


@pytest.mark.slow
def test_linux_only_commands_are_refused(mac, three):
    assert "needs Linux" in mac.fails("usage", "rehearse", code=2).err
    assert "needs Linux" in mac.fails("usage", "recover", "-i", three.inventory, code=2).err


def test_local_programs_and_hooks_run_and_time_out(mac):
    script = """
from requorum.hosts import hook_process
from requorum.hosts.system import commands
print(hook_process.run_locally(["sh", "-c", "exit 5"], {}, "/", 60, bool).status)
print(hook_process.run_locally(["sleep", "600"], {}, "/", 0.1, bool).how)
try:
    commands.run(["sleep", "600"], seconds=0.1)
except commands.TimedOut:
    print(commands.run(["echo", "ran"], seconds=60).out)
"""
    output = subprocess.check_output([sys.executable, "-c", script], env=mac.env, text=True)
    assert output.split() == ["5", "timed-out", "ran"]


@pytest.mark.etcd
@pytest.mark.slow
def test_data_dirs_are_rebuilt_unless_etcd_runs_on_them(mac, requorum, three, etcd_dir, tmp_path):
    dirs = [member.data_dir for member in three.members]
    assert mac.json("survey", *dirs, "--verify")["verdict"] == requorum.json("survey", *dirs, "--verify")["verdict"]
    mac("rebuild", *dirs, "--etcd-dir", etcd_dir, "-o", tmp_path / "first.db", code=(0, 3))
    three.start()
    refused = mac("rebuild", *dirs, "--etcd-dir", etcd_dir, "-o", tmp_path / "second.db", code=4)
    assert str(three.running[0].pid) in refused.err


@pytest.mark.etcd
@pytest.mark.slow
def test_local_members_need_only_proc(mac, three):
    mac.more = {**mac.more, "KEEP_PROC": "1"}
    for member in three.members[1:]:
        (member.data_dir / "member/snap/db").write_bytes(b"damaged")
    mac("recover", "-i", three.inventory, *three.yes, code=(0, 3))
    mac("check", "-i", three.inventory, code=(0, 3))
