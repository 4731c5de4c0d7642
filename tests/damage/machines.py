"""Simulate hosts on one machine. Each has its own processes and disk, and all share the loopback network.

A host is a pid namespace. Killing its init process kills all its processes at once, as in a power failure, but keeps
the data that they wrote. :mod:`tests.damage.ssh` provides access to the hosts.
"""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from tests.cli.process import wait_until
from tests.damage import ssh
from tests.limits import scaled_timeout

DISK_SIZE = "size=900m"
INSTALL_DIR = "/usr/local/sbin"
INIT = 'mount --bind "$1" "$2"; trap : CHLD; while :; do sleep 5 & wait || :; done'
"""A minimal init script that mounts the etcd binaries and reaps orphaned processes."""


@dataclass
class Machines:
    """A set of simulated hosts. Each has its disk at ``root / NAME`` and the etcd binaries from ``etcd_dir``."""

    root: Path
    names: tuple[str, ...]
    etcd_dir: Path
    up: dict[str, "subprocess.Popen[bytes]"] = field(default_factory=dict)

    @property
    def bin(self) -> Path:
        """The directory of the fake ``ssh``, which must come first in PATH."""
        return self.root / "bin"

    def set_up(self) -> None:
        """Give each host a disk, and boot it."""
        self.bin.mkdir(parents=True)
        program = self.bin / "ssh"
        program.write_text(f'#!/bin/sh\nexec {sys.executable} -IS {ssh.__file__} {self.bin} "$@"\n')
        program.chmod(0o755)
        for name in self.names:
            (self.root / name).mkdir()
            _mount("-t", "tmpfs", "-o", DISK_SIZE, "tmpfs", self.root / name)
            self.boot(name)

    def tear_down(self) -> None:
        """Stop all hosts and discard their disks."""
        self.cut(*self.names)
        for name in self.names:
            subprocess.run(["umount", "-l", self.root / name], capture_output=True, timeout=10, check=False)

    def boot(self, name: str) -> None:
        """Start a host that is down."""
        if name in self.up:
            return
        unshare = ["unshare", "--pid", "--fork", "--kill-child", "--mount", "--mount-proc"]
        argv: list[str | Path] = [*unshare, "sh", "-ec", INIT, "init", self.etcd_dir, INSTALL_DIR]
        parent = subprocess.Popen(argv, stdin=subprocess.DEVNULL, stderr=subprocess.DEVNULL, start_new_session=True)
        self.up[name] = parent
        children = Path(f"/proc/{parent.pid}/task/{parent.pid}/children")
        wait_until(
            lambda: Path(f"/proc/{children.read_text().strip()}/root{INSTALL_DIR}/etcd").exists(), f"{name} boots"
        )
        part = self.bin / f"{name}.part"
        part.write_text(children.read_text().strip())
        part.rename(self.bin / f"{name}.pid")

    def cut(self, *names: str) -> None:
        """Power off the named hosts simultaneously."""
        down = [self.up.pop(name) for name in names if name in self.up]
        for name in names:
            path = self.bin / f"{name}.pid"
            if path.exists():
                os.kill(int(path.read_text()), signal.SIGKILL)
                path.unlink()
        for parent in down:
            parent.wait(scaled_timeout(30))  # returns when every process in the namespace has exited

    def inside(self, name: str) -> str:
        """Return the prefix that makes a shell command run on a host."""
        return f"nsenter -t {(self.bin / f'{name}.pid').read_text()} -p -m"

    def run(self, name: str, argv: Sequence[str | Path], log: Path) -> None:
        """Start a program on a host, as a supervisor does."""
        command = [*self.inside(name).split(), "sh", "-c", '"$@" &', "sh", *argv]  # the host's init reaps it
        with log.open("ab") as log_file:
            subprocess.run(
                command,
                stdin=subprocess.DEVNULL,
                stdout=log_file,
                stderr=log_file,
                start_new_session=True,
                check=True,
                timeout=30,
            )

    def drop_connections(self, name: str) -> None:
        """Kill every ssh connection to a host, leaving the remote commands running."""
        for pid, args in _processes():
            if str(self.bin).encode() in args and name.encode() in args:
                os.kill(pid, signal.SIGKILL)

    def running(self, name: str) -> list[int]:
        """Return the pids of the etcd, etcdctl and etcdutl processes on a host."""
        namespace = os.readlink(f"/proc/{(self.bin / f'{name}.pid').read_text()}/ns/pid")
        return [
            pid
            for pid, args in _processes()
            if os.path.basename(args[0]).startswith(b"etcd") and _pid_namespace(pid) == namespace
        ]


def make_writable(disk: Path, *, writable: bool) -> None:
    """Remount a disk as writable or read-only. It must have no open files."""
    _mount("-o", f"remount,{'rw' if writable else 'ro'}", disk)


def restore_size(disk: Path) -> None:
    """Restore a full disk to its original size."""
    _mount("-o", f"remount,{DISK_SIZE}", disk)


def _mount(*args: str | Path) -> None:
    subprocess.run(["mount", *args], check=True, capture_output=True, timeout=10)


def _processes() -> Iterator[tuple[int, list[bytes]]]:
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit():
            try:
                yield int(entry.name), (entry / "cmdline").read_bytes().split(b"\0")
            except OSError:
                continue  # the process has exited


def _pid_namespace(pid: int) -> str:
    try:
        return os.readlink(f"/proc/{pid}/ns/pid")
    except OSError:
        return ""
