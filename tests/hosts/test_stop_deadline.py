"""Stopping processes on a host without Python, where one scan of /proc can take longer than the time limit."""

import contextlib
import os
import shlex
import shutil
import signal
import subprocess
import sys
import time

import pytest

from requorum.hosts.shell.connection import Shell
from requorum.hosts.system import processes
from tests.helpers.stand_in_host import StandInHost

HOLD_FILES = """
import signal, sys
signal.signal(signal.SIGTERM, signal.SIG_IGN)
held = [open(sys.argv[1], "ab") for _ in range(int(sys.argv[2]))]
print(flush=True)
sys.stdin.read()
"""


class Clock:
    """A replacement for the time module that barely advances by itself, so the machine's load does not count."""

    now = 0.0

    def monotonic(self):
        return self.now

    def sleep(self, seconds):
        self.now += 0.001
        time.sleep(seconds)


@contextlib.contextmanager
def process_holding(host, path, count=1):
    """Run a process called etcd that ignores SIGTERM and has ``path`` open ``count`` times."""
    program = host.bin / "etcd"
    program.symlink_to(sys.executable)
    script = host.root / "hold.py"
    script.write_text(HOLD_FILES)
    argv = [str(program), "-S", str(script), str(path), str(count)]
    environment = {**os.environ, "PYTHONHOME": sys.base_prefix}
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment) as child:
        assert child.stdout.readline() == b"\n"
        host.pids.append(child.pid)
        yield child


@pytest.fixture
def host(tmp_path):
    return StandInHost(tmp_path / "host")


@pytest.fixture
def data_dir(tmp_path):
    (tmp_path / "data").mkdir()
    return tmp_path / "data"


@pytest.fixture
def busy(host, monkeypatch):
    """A connection whose first script takes twice the time limit."""
    clock = Clock()
    monkeypatch.setattr(processes, "time", clock)

    def open_slowly(script, words):
        clock.now = max(clock.now, 2 * processes.STOP_SECONDS)
        return host.open(script, words)

    return Shell("busy", open_slowly)


def test_time_limit_for_etcd_starts_at_the_first_signal(host, busy, data_dir):
    with process_holding(host, data_dir / "db") as child:
        assert busy.call(processes.stop_holders, [data_dir], grace=0) == (child.pid,)
        assert child.wait() == -signal.SIGKILL


def test_time_limit_for_a_command_starts_at_the_first_signal(host, busy, data_dir):
    with process_holding(host, data_dir / "db") as child:
        assert busy.call(processes.stop_processes, [child.args], [], grace=0) == (child.pid,)
        assert child.wait() == -signal.SIGKILL


def test_scan_does_not_start_a_program_for_each_unrelated_file(host, data_dir, tmp_path):
    calls = tmp_path / "calls"
    host.install("readlink", f'echo >> {shlex.quote(str(calls))}; exec {shutil.which("readlink")} "$@"')
    with process_holding(host, tmp_path / "unrelated", count=100):
        assert host.shell.call(processes.find_holders, [data_dir]) == ()
    assert 0 < len(calls.read_text()) < 100


def test_inode_that_leaves_the_data_dir_during_the_scan_is_ignored(tmp_path, monkeypatch):
    """A test cannot force the reuse of an inode, so it renames the file. ``os.listdir`` is wrapped only to time that."""
    data, list_directory = tmp_path / "data", os.listdir
    data.mkdir()
    spare = data / "0.tmp"

    def move_away(path):
        if path == "/proc" and spare.exists():
            spare.rename(tmp_path / "unrelated")
        return list_directory(path)

    with (
        spare.open("w") as lost,
        (data / "db").open("w") as kept,
        subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=lost),
        subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=kept) as writer,
    ):
        monkeypatch.setattr(os, "listdir", move_away)
        assert [holder.pid for holder in processes.find_holders([data])] == [writer.pid]
