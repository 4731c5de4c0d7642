"""Which process uses a member's files, found without touching them: by /proc or lsof; no lock is tried."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

from requorum.errors import RequorumError
from requorum.hosts.system import capabilities, etcd_cmdline, lsof, open_files
from requorum.hosts.system import commands as system_commands
from requorum.hosts.timeouts import composite, part, time_limit

_LISTEN = "0A"
STOP_SECONDS = 20.0
_GONE_OR_HIDDEN = (FileNotFoundError, ProcessLookupError, PermissionError)
"""The process has ended, or is another user's. Any other error in /proc is a failed probe."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Holder:
    """A process that has files of a folder open, or a lock on one of them.

    ``pid`` is 0 when the kernel does not tell it (a process of another container). ``ports`` are the TCP ports that it
    listens on.
    """

    pid: int
    command: str
    locks: bool
    ports: tuple[int, ...]


@part
def holders_of(folders: list[Path]) -> tuple[Holder, ...]:
    """Every process but this one that has a file below ``folders`` open for writing, or locked; and every etcd that was
    started on one of them, or whose open files were there: they may have been deleted, or moved, while it ran."""
    if not capabilities.has_proc():
        writers = lsof.writers([path for path in _files_of(folders) if os.path.exists(path)])
        return tuple(Holder(pid=pid, command=name, locks=False, ports=()) for pid, name in sorted(writers.items()))
    inodes = inodes_of(folders)
    locking = _locking(inodes)
    pids: dict[int, bool] = dict.fromkeys(locking, True)
    for name in os.listdir("/proc"):
        if not name.isdigit() or int(name) in (os.getpid(), *pids):
            continue
        if _writes(name, inodes) or _was_started_on(int(name), folders):
            pids[int(name)] = False
    return tuple(
        Holder(pid=pid, command=command_of(pid), locks=locks, ports=_ports(pid)) for pid, locks in sorted(pids.items())
    )


def _was_started_on(pid: int, folders: list[Path]) -> bool:
    """Whether an etcd runs on folders in which no file of it may be left."""
    if not etcd_cmdline.is_etcd(pid):
        return False
    if etcd_cmdline.runs_on(pid, folders):
        return True
    below = tuple(f"{os.path.realpath(path)}/" for path in folders)
    gone = (file.path for file in open_files.of(pid) if file.deleted)
    return etcd_cmdline.same_paths(pid) and any(path.startswith(below) for path in gone)


@part
def serving(port: int) -> tuple[Holder, ...]:
    """Every etcd in the host's own network that listens on a TCP port."""
    own, holders = _network("/proc/self"), []
    for entry in Path("/proc").iterdir():
        if entry.name.isdigit() and etcd_cmdline.is_etcd(int(entry.name)) and _network(str(entry)) == own:
            ports = _ports(int(entry.name))
            if port in ports:
                pid = int(entry.name)
                holders.append(Holder(pid=pid, command=command_of(pid), locks=False, ports=ports))
    return tuple(holders)


@dataclass(frozen=True, slots=True, kw_only=True)
class Thread:
    """A thread, its state as /proc has it (``T``: stopped, ``D``: it waits for a disk), and how often it has waited so far."""

    pid: int
    id: int
    state: str
    waits: int


@composite
def threads_on(folders: Sequence[Path]) -> tuple[Thread, ...]:
    """The threads of every process on some folders."""
    return tuple(thread for holder in holders_of(list(folders)) for thread in threads_of(holder.pid))


@part
def threads_of(pid: int) -> tuple[Thread, ...]:
    """The threads of a process; none of one that has ended."""
    threads, paths = [], []
    with contextlib.suppress(OSError):
        paths = list(Path(f"/proc/{pid}/task").glob("*/status"))
    for path in paths:
        with contextlib.suppress(*_GONE_OR_HIDDEN):
            says = dict(line.split(":", 1) for line in path.read_text().splitlines() if ":" in line)
            waits = int(says.get("voluntary_ctxt_switches", 0))
            threads.append(Thread(pid=pid, id=int(path.parent.name), state=says["State"].split()[0], waits=waits))
    return tuple(threads)


_PARTS = ("member/snap", "member/wal", "snap", "wal")


def _files_of(folders: list[Path]) -> Iterator[str]:
    """Yield the files in etcd's subdirectories of each data dir (following links), and all files below any other directory."""
    inner = {path: [path / part for part in _PARTS if (path / part).is_dir()] for path in folders}
    for top in (place for path in folders for place in inner[path] or [path]):
        for folder, _, names in os.walk(top):
            yield from (os.path.join(folder, name) for name in names)


def inodes_of(folders: list[Path]) -> set[tuple[int, int]]:
    """Return the device and inode of each of etcd's files in ``folders``."""
    inodes = set()
    for path in _files_of(folders):
        with contextlib.suppress(OSError):
            info = os.lstat(path)
            inodes.add((info.st_dev, info.st_ino))
    return inodes


def _locking(inodes: set[tuple[int, int]]) -> set[int]:
    """The pids that /proc/locks names for these files; 0 for one that it does not know."""
    pids: set[int] = set()
    numbers = {inode for _, inode in inodes}
    try:
        lines = Path("/proc/locks").read_text().splitlines()
    except (FileNotFoundError, PermissionError):  # sandboxes hide it; the open files still show the holders
        return pids
    for line in lines:
        fields = line.split()
        if len(fields) < 6 or fields[1] == "->":
            continue
        major, minor, inode = fields[5].split(":")
        if int(inode) not in numbers:
            continue
        if (os.makedev(int(major, 16), int(minor, 16)), int(inode)) in inodes:
            pid = int(fields[4])
            pids.add(max(pid, 0))
    pids.discard(os.getpid())
    return pids - {0} or pids


def _writes(pid: str, inodes: set[tuple[int, int]]) -> bool:
    """Whether a process has one of these files open for writing. A host may have tens of thousands of open files: plain
    paths."""
    try:
        names = os.listdir(f"/proc/{pid}/fd")
    except _GONE_OR_HIDDEN:
        return False
    for name in names:
        try:
            info = os.stat(f"/proc/{pid}/fd/{name}")
            if (info.st_dev, info.st_ino) not in inodes:
                continue
            with open(f"/proc/{pid}/fdinfo/{name}") as file:
                flags = next(line for line in file if line.startswith("flags:"))
        except (OSError, StopIteration):
            continue
        if int(flags.split()[1], 8) & os.O_ACCMODE != os.O_RDONLY:
            return True
    return False


def command_of(pid: int) -> str:
    """A process's command line; of one that is ending its short name (the line goes before the files), and then nothing."""
    if not pid:
        return "a process of another container"
    try:
        line = Path(f"/proc/{pid}/cmdline").read_bytes().replace(b"\0", b" ").strip()
        raw = line or Path(f"/proc/{pid}/comm").read_bytes().strip()
    except (FileNotFoundError, ProcessLookupError):
        return ""
    except OSError:
        return "a process that this user may not look at"
    return raw.decode(errors="replace")


def age_of(pid: int) -> float:
    """How long ago a process was started, in seconds; a great age for one that is not there."""
    try:
        ticks = int(Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[19])
        up = float(Path("/proc/uptime").read_text().split()[0])
    except (OSError, ValueError, IndexError):
        return float("inf")
    return max(up - ticks / os.sysconf("SC_CLK_TCK"), 0.0)


def _ports(pid: int) -> tuple[int, ...]:
    sockets = set()
    with contextlib.suppress(*_GONE_OR_HIDDEN):
        for name in os.listdir(f"/proc/{pid}/fd"):
            with contextlib.suppress(FileNotFoundError):  # closed since the listing
                target = os.readlink(f"/proc/{pid}/fd/{name}")
                if target.startswith("socket:["):
                    sockets.add(target[8:-1])
    ports = set()
    for table in ("tcp", "tcp6"):
        try:
            lines = Path(f"/proc/{pid}/net/{table}").read_text().splitlines()[1:]
        except OSError:
            continue
        for line in lines:
            fields = line.split()
            if fields[3] == _LISTEN and fields[9] in sockets:
                ports.add(int(fields[1].rsplit(":", 1)[1], 16))
    return tuple(sorted(ports))


@composite
def stop_holders(folders: Sequence[Path], grace: float = STOP_SECONDS / 2) -> tuple[int, ...]:
    """Stop every etcd that has these files open and wait for its end: SIGTERM, and ``grace`` seconds later
    SIGKILL. Returns the pids.

    Raises RequorumError when what holds them is no etcd, cannot be seen, or does not end.
    """
    deadline = float("inf")
    signalled: dict[int, float] = {}
    ending: set[int] = set()
    while True:
        late = time.monotonic() > deadline  # a look may itself take that long: by the shell, on a busy host
        running = holders_of(list(folders))
        # etcd closes its files a second before its ports, and behind a fence its command line no longer leads to them.
        ending = {pid for pid in ending if any(thread.state not in "ZX" for thread in threads_of(pid))}
        if not running and not ending:
            return tuple(signalled)
        for holder in running:
            if not holder.command:
                continue  # it ended between two looks
            program = os.path.basename(holder.command.split(" ")[0])
            if holder.pid == 0 or "etcd" not in program:
                raise RequorumError(
                    f"{holder.command!r} (pid {holder.pid or 'unknown'}) has the member's files open, and it is no etcd",
                    hint="find out what it is and stop it, then type the command again",
                )
            ending.add(holder.pid)
        for pid in sorted(ending):
            if pid not in signalled:
                signalled[pid] = time.monotonic()
                signal_to(pid, signal.SIGTERM)
            elif signalled[pid] + grace < time.monotonic():
                signal_to(pid, signal.SIGKILL)
        deadline = min(deadline, time.monotonic() + STOP_SECONDS)
        if late:
            raise RequorumError(
                f"etcd (pid {min(ending) if ending else running[0].pid}) does not end within {STOP_SECONDS:.0f} s",
                hint="no signal ends what waits for a disk: look at that host's disk (dmesg), or power the host off",
            )
        time.sleep(0.05)


@dataclass(frozen=True, slots=True, kw_only=True)
class Command:
    """A process by the words of its command line. ``on_host``: it is in the host's own network."""

    pid: int
    words: tuple[str, ...]
    on_host: bool


@part
def commands() -> tuple[Command, ...]:
    """Every process of this host, those in its containers too."""
    found = []
    own = _network("/proc/1")
    for entry in Path("/proc").iterdir():
        if not entry.name.isdigit():
            continue
        with contextlib.suppress(*_GONE_OR_HIDDEN):
            raw = (entry / "cmdline").read_bytes().rstrip(b"\0")
            if raw:
                words = tuple(raw.decode(errors="replace").split("\0"))
                found.append(Command(pid=int(entry.name), words=words, on_host=_network(str(entry)) == own))
    return tuple(found)


def _network(process: str) -> str:
    try:
        return os.readlink(f"{process}/ns/net")
    except OSError:
        return ""


@composite
@time_limit(STOP_SECONDS * 3)
def stop_commands(
    lines: Sequence[Sequence[str]], programs: Sequence[str], grace: float = STOP_SECONDS / 2
) -> tuple[int, ...]:
    """Stop every process with one of these command lines, to the word, or that runs one of these programs in the host's own
    network (its command line may have changed since; one in a network of its own is somebody else's), and wait for its end.
    Returns the pids; raises RequorumError for one that does not end.
    """
    wanted = {tuple(line) for line in lines}
    began: dict[int, float] = {}
    deadline = float("inf")
    while True:
        late = time.monotonic() > deadline
        running = [
            command
            for command in commands()
            if command.words in wanted or (command.on_host and os.path.basename(command.words[0]) in programs)
        ]
        if not running:
            return tuple(began)
        if late:
            raise RequorumError(
                f"{running[0].words[0]} (pid {running[0].pid}) does not end within {STOP_SECONDS:.0f} s"
            )
        now = time.monotonic()
        deadline = min(deadline, now + STOP_SECONDS)
        for pid in (command.pid for command in running):
            if pid not in began:
                began[pid] = now
                signal_to(pid, signal.SIGTERM)
            elif now > began[pid] + grace:
                signal_to(pid, signal.SIGKILL)
        time.sleep(0.1)


@part
def signal_to(pid: int, number: signal.Signals) -> None:
    try:
        os.kill(pid, number)
    except ProcessLookupError:
        return
    except OSError as err:
        raise RequorumError(f"pid {pid} cannot be stopped: {err.strerror}", hint="run as its user") from err


def start_detached(argv: Sequence[str], log: Path) -> int:
    """Start a program that outlives this process, its output appended to a file. Returns its pid."""
    try:
        with log.open("ab") as out:
            # A child that outlives us must not be ours to reap: it is started through a shell that ends at once.
            done = subprocess.run(
                ["/bin/sh", "-c", '"$@" >&2 & echo $!', "sh", *argv],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=out,
                env={"PATH": system_commands.PATH},
                cwd="/",
                start_new_session=True,
                check=True,
                timeout=10,
            )
        return int(done.stdout)
    except (subprocess.SubprocessError, ValueError) as err:
        raise RequorumError(f"{argv[0]} could not be started: {err}") from err
