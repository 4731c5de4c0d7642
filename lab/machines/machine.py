"""Run a lab host as a systemd-nspawn container with its own overlay file system and cgroups.

Separate cgroups make it possible to find and kill all of a host's processes, even after a crash. They also keep the
hosts from sharing one /system.slice.
"""

import os
import re
import signal
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from lab.machines import network
from lab.programs import LabError, run
from requorum.base.runtime.polling import attempts

DATA_DIR = "var/lib/etcd"
DATA_BYTES = 4 << 30
KILL_SECONDS = 20.0
ENTER_GROUPS = 'while [ "$1" != -- ]; do echo $$ >"$1" || exit 1; shift; done; shift; exec "$@"'
"""A shell script that joins each cgroup listed before ``--``, then executes the command after it."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Machine:
    """The container of a lab host. ``directory`` holds its disk, and ``lower`` lists its read-only overlay layers."""

    lab: str
    name: str
    machine: str
    directory: Path
    lower: tuple[Path, ...]
    data_mount: bool

    @property
    def root(self) -> Path:
        """The path at which the host's file system is mounted on this machine, even when the host is off."""
        return self.directory / "root"

    @property
    def console(self) -> Path:
        """The file that records the host's console output."""
        return self.directory / "console.log"

    @property
    def pid(self) -> int:
        """The pid of the host's init process on this machine, or 0 if the host is off."""
        for pid in (pid for group in self.cgroups for pid in cgroup_pids([group])):  # one hierarchy usually suffices
            with suppress(OSError):
                match = re.search(r"^NSpid:\s+\d+\s+1$", Path(f"/proc/{pid}/status").read_text(), re.MULTILINE)
                if match:
                    return pid
        return 0

    @property
    def cgroups(self) -> list[Path]:
        """The paths of the host's cgroups, whether or not they exist."""
        return [path / f"rq-{self.lab}-{self.name}" for path in hierarchies()]

    def pids(self) -> set[int]:
        """Return the pids of all the host's processes, including systemd-nspawn itself."""
        return cgroup_pids(self.cgroups)


def hierarchies() -> list[Path]:
    """Return the mount points of this machine's cgroup hierarchies."""
    mounts = [line.split() for line in Path("/proc/mounts").read_text().splitlines()]
    return [Path(fields[1]) for fields in mounts if fields[2] in ("cgroup", "cgroup2")]


def cgroup_pids(groups: Iterable[Path]) -> set[int]:
    """Return the pids in the given cgroups and their descendants. A cgroup that disappears during the scan is skipped."""
    pids: set[int] = set()
    for group in groups:
        for directory, _, _ in os.walk(group):
            with suppress(OSError):
                pids.update(int(word) for word in Path(directory, "cgroup.procs").read_text().split())
    return pids


def mount(machine: Machine) -> None:
    """Mount the host's disk on this machine unless it is already mounted. Create the disk if it does not exist."""
    for part in ("upper", "work", "root"):
        (machine.directory / part).mkdir(parents=True, exist_ok=True)
    if not os.path.ismount(machine.root):
        lower_dirs = ":".join(str(path) for path in machine.lower)
        layers = f"lowerdir={lower_dirs},upperdir={machine.directory / 'upper'},workdir={machine.directory / 'work'}"
        layers += ",redirect_dir=on"  # otherwise a directory of a lower layer cannot be renamed, unlike on a real disk
        run(["mount", "-t", "overlay", "-o", layers, f"requorum-lab-{machine.machine}", machine.root])
    data = machine.root / DATA_DIR
    if machine.data_mount and not os.path.ismount(data):
        image = machine.directory / "data.ext4"
        if not image.exists():
            with image.open("wb") as file:
                file.truncate(DATA_BYTES)
            run(["mkfs.ext4", "-q", "-E", "lazy_itable_init=1,nodiscard", image])
        data.mkdir(parents=True, exist_ok=True)
        run(["mount", "-o", "loop", image, data])


def bind_outside_overlay(machine: Machine, path: str) -> None:
    """Store a directory of the host on this machine's file system, so that it can hold an overlay's upper layer."""
    source, target = machine.directory / Path(path).name, machine.root / path
    for directory in (source, target):
        directory.mkdir(parents=True, exist_ok=True)
    run(["mount", "--bind", source, target])


def start(machine: Machine) -> None:
    """Power on a host without waiting for it to boot. The host outlives this process."""
    if machine.pid:
        return
    mount(machine)
    for group in machine.cgroups:
        _make_group(group)
    network.drop_interface(machine.lab, machine.machine)
    nspawn = [
        *("systemd-nspawn", "--quiet", "--boot", f"--directory={machine.root}", f"--machine={machine.machine}"),
        *(f"--hostname={machine.name}", f"--network-bridge={network.BRIDGE}", "--register=no", "--keep-unit"),
        *("--console=pipe", "--settings=no", "--resolv-conf=off", "--timezone=off", "--link-journal=no"),
        *("--capability=all", "--system-call-filter=@keyring bpf @mount @module @raw-io @privileged"),
        *("--bind=/dev/kmsg", "--notify-ready=no"),
    ]
    procs = [str(group / "cgroup.procs") for group in machine.cgroups]
    argv = ["sh", "-c", ENTER_GROUPS, "sh", *procs, "--", *network.enter(machine.lab, nspawn)]
    logged = ["sh", "-c", 'log=$1; shift; exec "$@" >>"$log" 2>&1', "sh", str(machine.console)]
    # setsid detaches the host, so that signals to the caller do not reach it. The environment variable keeps /tmp on
    # disk, as on a real host.
    run(["setsid", "--fork", *logged, *argv], env={**os.environ, "SYSTEMD_NSPAWN_TMPFS_TMP": "0"})


def cut(machines: Sequence[Machine]) -> None:
    """Cut the power to the given hosts simultaneously, and wait until all their processes are gone."""
    inits = [pid for pid in (machine.pid for machine in machines) if pid]
    for pid in inits:
        _kill(pid)
    for machine in machines:
        kill_cgroups(machine.cgroups)
        network.drop_interface(machine.lab, machine.machine)


def kill_cgroups(groups: Sequence[Path]) -> None:
    """Kill every process in the given cgroups and remove the cgroups. Raises LabError on timeout.

    This also stops a host that is still starting, because the host cannot join a cgroup that has been removed.
    """
    for _ in attempts(KILL_SECONDS, 0.02):
        pids = cgroup_pids(groups) - {os.getpid()}
        for pid in pids:
            _kill(pid)
        for group in groups:
            _remove_group(group)
        remaining = [str(path) for path in groups if path.is_dir()]
        if not remaining:
            return
    raise LabError(f"cannot remove the cgroups {', '.join(remaining)}; remaining processes: {sorted(pids)}")


def remove_nspawn_state(root: Path, machine: str) -> None:
    """Remove the runtime state that systemd-nspawn leaves when a host is killed."""
    state = Path("/run/systemd/nspawn")
    with suppress(OSError):
        (state / "propagate" / machine).rmdir()
    if root.is_mount():
        info = root.stat()
        (state / "locks" / f"inode-{info.st_dev}:{info.st_ino}").unlink(missing_ok=True)


def unmount_below(directory: Path) -> None:
    """Unmount every file system under a directory, innermost first."""
    for _ in range(5):
        points = [_unescape(line.split()[1]) for line in Path("/proc/mounts").read_text().splitlines()]
        mounted = [point for point in points if Path(point).is_relative_to(directory)]
        if not mounted:
            return
        for point in sorted(mounted, key=len, reverse=True):
            if run(["umount", point], check=False).returncode != 0:
                run(["umount", "--lazy", point], check=False)
    raise LabError(f"cannot unmount all file systems under {directory}")


def _make_group(group: Path) -> None:
    group.mkdir(exist_ok=True)
    for setting in ("cpuset.cpus", "cpuset.mems"):
        parent_file, child_file = group.parent / setting, group / setting
        if parent_file.exists() and child_file.exists() and not child_file.read_text().strip():
            child_file.write_text(parent_file.read_text())


def _remove_group(group: Path) -> None:
    """Remove a cgroup and its descendants, skipping any that are not empty."""
    for directory, _, _ in os.walk(group, topdown=False):
        with suppress(OSError):
            os.rmdir(directory)


def _kill(pid: int) -> None:
    with suppress(ProcessLookupError):
        os.kill(pid, signal.SIGKILL)


def _unescape(path: str) -> str:
    return re.sub(r"\\([0-7]{3})", lambda match: chr(int(match[1], 8)), path)
