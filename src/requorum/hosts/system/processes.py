"""Find, stop and start the processes that use a member's files.

Detection uses /proc or lsof, and never locks the files. Only a helper, which cannot see etcd, opens them.
"""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.hosts.system import capabilities, commands, etcd_cmdline, helper, open_files
from requorum.hosts.timeouts import composite, primitive, time_limit

_LISTEN = "0A"
STOP_SECONDS = 20.0
_GONE_OR_HIDDEN = (FileNotFoundError, ProcessLookupError, PermissionError)
"""The /proc errors that mean a process has exited or belongs to another user. Any other error is a real failure."""


_SECONDS = 30.0
_RUN = 'lsof -w -n -P -F pcfa -- "$@"; [ $? -le 1 ]'
"""The lsof command. Status 1 means either an error or that a file is not open, so callers must check standard error."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Holder:
    """A process that has a member's files open or locked.

    - ``pid``: 0 if the kernel hides it because the process is in another container.
    - ``locks``: whether the process holds a lock on one of the files.
    - ``ports``: the TCP ports on which the process listens.
    """

    pid: int
    command: str
    locks: bool
    ports: tuple[int, ...]


@primitive
def find_holders(directories: list[Path]) -> tuple[Holder, ...]:
    """Return the other processes that have a file in ``directories`` locked or open for writing.

    The result also includes any etcd that was started on one of the directories, even if its files have since been
    deleted or moved.
    """
    if not capabilities.has_proc():
        writers = find_writers_with_lsof([path for path in _walk_files(directories) if os.path.exists(path)])
        return tuple(Holder(pid=pid, command=name, locks=False, ports=()) for pid, name in sorted(writers.items()))
    inodes = list_inodes(directories)
    pids = _scan_processes(directories, inodes)
    # A stopping etcd deletes its spare WAL file, and the file system can give that inode to any new file during the
    # scan. The process that has the new file open must not be taken for a holder, because holders get stopped.
    while pids and (gone := inodes - list_inodes(directories)):
        inodes -= gone
        pids = _scan_processes(directories, inodes)
    for pid in helper.find_started(directories):
        pids.setdefault(pid, False)
    if not pids and helper.is_wal_locked(_walk_files(directories)):
        pids[0] = True
    return tuple(
        Holder(pid=pid, command=read_command_line(pid), locks=locks, ports=_listening_ports(pid))
        for pid, locks in sorted(pids.items())
    )


def _scan_processes(directories: list[Path], inodes: set[tuple[int, int]]) -> dict[int, bool]:
    """Return the pid of each other process that uses the inodes or the directories, and whether it holds a lock."""
    pids: dict[int, bool] = dict.fromkeys(_locking_pids(inodes), True)
    for name in os.listdir("/proc"):
        if not name.isdigit() or int(name) in (os.getpid(), *pids):
            continue
        if _is_writing(name, inodes) or _was_started_on(int(name), directories):
            pids[int(name)] = False
    return pids


def _was_started_on(pid: int, directories: list[Path]) -> bool:
    """Return whether ``pid`` is an etcd process that uses one of ``directories``, even if its files were deleted."""
    if not etcd_cmdline.is_etcd(pid):
        return False
    if etcd_cmdline.uses_data_dir(pid, directories):
        return True
    prefixes = tuple(f"{os.path.realpath(path)}/" for path in directories)
    deleted_paths = (file.path for file in open_files.list_open_files(pid) if file.deleted)
    return etcd_cmdline.shares_mount_namespace(pid) and any(path.startswith(prefixes) for path in deleted_paths)


@primitive
def find_listening_etcds(port: int) -> tuple[Holder, ...]:
    """Return the etcd processes that listen on a TCP port in the host's network namespace."""
    host_network, holders = _network_namespace("/proc/self"), []
    for entry in Path("/proc").iterdir():
        if (
            entry.name.isdigit()
            and etcd_cmdline.is_etcd(int(entry.name))
            and _network_namespace(str(entry)) == host_network
        ):
            ports = _listening_ports(int(entry.name))
            if port in ports:
                pid = int(entry.name)
                holders.append(Holder(pid=pid, command=read_command_line(pid), locks=False, ports=ports))
    return tuple(holders)


@dataclass(frozen=True, slots=True, kw_only=True)
class Thread:
    """A thread of a process.

    - ``state``: the state letter from /proc, such as ``T`` for stopped or ``D`` for waiting on disk I/O.
    - ``waits``: the number of voluntary context switches so far.
    """

    pid: int
    id: int
    state: str
    waits: int


@composite
def list_holder_threads(directories: Sequence[Path]) -> tuple[Thread, ...]:
    """Return the threads of every process that :func:`find_holders` reports for ``directories``."""
    return tuple(thread for holder in find_holders(list(directories)) for thread in list_threads(holder.pid))


@primitive
def list_threads(pid: int) -> tuple[Thread, ...]:
    """Return the threads of a process, or an empty tuple if it has exited."""
    threads, paths = [], []
    with contextlib.suppress(OSError):
        paths = list(Path(f"/proc/{pid}/task").glob("*/status"))
    for path in paths:
        with contextlib.suppress(*_GONE_OR_HIDDEN):
            status = dict(line.split(":", 1) for line in path.read_text().splitlines() if ":" in line)
            waits = int(status.get("voluntary_ctxt_switches", 0))
            threads.append(Thread(pid=pid, id=int(path.parent.name), state=status["State"].split()[0], waits=waits))
    return tuple(threads)


_ETCD_SUBDIRS = ("member/snap", "member/wal", "snap", "wal")


def _walk_files(directories: list[Path]) -> Iterator[str]:
    """Yield the files in each directory's snap and WAL subdirectories, which may be symlinks.

    If a directory has no such subdirectories, yield all files below it.
    """
    subdirectories = {path: [path / part for part in _ETCD_SUBDIRS if (path / part).is_dir()] for path in directories}
    for root in (subdirectory for path in directories for subdirectory in subdirectories[path] or [path]):
        for directory, _, names in os.walk(root):
            yield from (os.path.join(directory, name) for name in names)


def list_inodes(directories: list[Path]) -> set[tuple[int, int]]:
    """Return the device and inode number of each etcd file in ``directories``."""
    inodes = set()
    for path in _walk_files(directories):
        with contextlib.suppress(OSError):
            info = os.lstat(path)
            inodes.add((info.st_dev, info.st_ino))
    return inodes


def _locking_pids(inodes: set[tuple[int, int]]) -> set[int]:
    """Return the pids that hold locks on the given files, according to /proc/locks. An unknown pid is reported as 0."""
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


def _is_writing(pid: str, inodes: set[tuple[int, int]]) -> bool:
    """Return whether a process has one of the given files open for writing.

    This avoids pathlib for speed, because a host may have tens of thousands of open files.
    """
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


def read_command_line(pid: int) -> str:
    """Return a process's command line, or an empty string if it has exited.

    An exiting process loses its command line before it closes its files. Its short name is returned in that case.
    """
    if not pid:
        return "a process in another container"
    try:
        line = Path(f"/proc/{pid}/cmdline").read_bytes().replace(b"\0", b" ").strip()
        raw = line or Path(f"/proc/{pid}/comm").read_bytes().strip()
    except (FileNotFoundError, ProcessLookupError):
        return ""
    except OSError:
        return "a process that this user cannot inspect"
    return raw.decode(errors="replace")


def read_process_age(pid: int) -> float:
    """Return the seconds since a process started, or infinity if it does not exist."""
    try:
        ticks = int(Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()[19])
        uptime = float(Path("/proc/uptime").read_text().split()[0])
    except (OSError, ValueError, IndexError):
        return float("inf")
    return max(uptime - ticks / os.sysconf("SC_CLK_TCK"), 0.0)


def _listening_ports(pid: int) -> tuple[int, ...]:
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
def stop_holders(directories: Sequence[Path], grace: float = STOP_SECONDS / 2) -> tuple[int, ...]:
    """Stop every etcd that uses ``directories``, wait for the processes to exit, and return their pids.

    Each gets SIGTERM, then SIGKILL after ``grace`` seconds. Raises RequorumError if a process that holds the files is
    not etcd, cannot be identified, or does not exit.
    """
    deadline = float("inf")
    signaled_at: dict[int, float] = {}
    stopping: set[int] = set()
    while True:
        # Check the deadline before scanning: on a busy host without Python, one scan can take the whole timeout.
        timed_out = time.monotonic() > deadline
        running = find_holders(list(directories))
        # Track the pids until they exit. etcd closes its files a second before its ports, and after fencing its command
        # line no longer identifies the data dir.
        stopping = {pid for pid in stopping if any(thread.state not in "ZX" for thread in list_threads(pid))}
        if not running and not stopping:
            return tuple(signaled_at)
        for holder in running:
            if not holder.command:
                continue  # the process exited during the scan
            program = os.path.basename(holder.command.split(" ")[0])
            if holder.pid == 0 or "etcd" not in program:
                raise RequorumError(
                    f"{holder.command!r} (pid {holder.pid or 'unknown'}) has the member's files open and is not "
                    "recognized as etcd",
                    hint="identify and stop the process, then rerun the command",
                )
            stopping.add(holder.pid)
        for pid in sorted(stopping):
            if pid not in signaled_at:
                signaled_at[pid] = time.monotonic()
                send_signal(pid, signal.SIGTERM)
            elif signaled_at[pid] + grace < time.monotonic():
                send_signal(pid, signal.SIGKILL)
        deadline = min(deadline, time.monotonic() + STOP_SECONDS)
        if timed_out:
            raise RequorumError(
                f"etcd (pid {min(stopping) if stopping else running[0].pid}) did not exit within {STOP_SECONDS:.0f} s",
                hint="a process that is blocked on disk I/O cannot be killed; run `dmesg` on the host to check "
                "its disk, or power the host off",
            )
        time.sleep(0.05)


@dataclass(frozen=True, slots=True, kw_only=True)
class Command:
    """A process and its command-line arguments. ``on_host`` is whether it is in the host's network namespace."""

    pid: int
    words: tuple[str, ...]
    on_host: bool


@primitive
def list_processes() -> tuple[Command, ...]:
    """Return every process on this host that has a command line, including those in containers."""
    processes = []
    host_network = _network_namespace("/proc/1")
    for entry in Path("/proc").iterdir():
        if not entry.name.isdigit():
            continue
        with contextlib.suppress(*_GONE_OR_HIDDEN):
            raw = (entry / "cmdline").read_bytes().rstrip(b"\0")
            if raw:
                words = tuple(raw.decode(errors="replace").split("\0"))
                processes.append(
                    Command(pid=int(entry.name), words=words, on_host=_network_namespace(str(entry)) == host_network)
                )
    return tuple(processes)


def _network_namespace(process: str) -> str:
    try:
        return os.readlink(f"{process}/ns/net")
    except OSError:
        return ""


@composite
@time_limit(STOP_SECONDS * 3)
def stop_processes(
    lines: Sequence[Sequence[str]], programs: Sequence[str], grace: float = STOP_SECONDS / 2
) -> tuple[int, ...]:
    """Stop the matching processes, wait for them to exit, and return their pids. Raises RequorumError on timeout.

    A process matches if its command line equals one of ``lines``, or if it runs one of ``programs`` in the host's
    network namespace. Matching by program finds a service whose arguments have changed. The namespace condition
    excludes unrelated pods that run the same program.
    """
    command_lines = {tuple(line) for line in lines}
    signaled_at: dict[int, float] = {}
    deadline = float("inf")
    while True:
        timed_out = time.monotonic() > deadline
        running = [
            command
            for command in list_processes()
            if command.words in command_lines or (command.on_host and os.path.basename(command.words[0]) in programs)
        ]
        if not running:
            return tuple(signaled_at)
        if timed_out:
            raise RequorumError(
                f"{running[0].words[0]} (pid {running[0].pid}) did not exit within {STOP_SECONDS:.0f} s"
            )
        now = time.monotonic()
        deadline = min(deadline, now + STOP_SECONDS)
        for pid in (command.pid for command in running):
            if pid not in signaled_at:
                signaled_at[pid] = now
                send_signal(pid, signal.SIGTERM)
            elif now > signaled_at[pid] + grace:
                send_signal(pid, signal.SIGKILL)
        time.sleep(0.1)


@primitive
def send_signal(pid: int, number: signal.Signals) -> None:
    try:
        os.kill(pid, number)
    except ProcessLookupError:
        return
    except OSError as err:
        raise RequorumError(
            f"cannot stop process {pid}: {err.strerror}", hint="run requorum as the user who owns the process"
        ) from err


def start_detached(
    argv: Sequence[str], log: Path, env: Mapping[str, str] | None = None, cwd: str = "/", user: str = ""
) -> int:
    """Start a program that outlives this process, and return its pid. Its output is appended to ``log``.

    ``user`` is ``UID:GID[:GID…]``, or empty for this process's own.
    """
    try:
        with log.open("ab") as log_file:
            # Start the program through a shell that exits immediately, so that this process does not have to reap it.
            result = subprocess.run(
                ["/bin/sh", "-c", '"$@" >&2 & echo $!', "sh", *argv],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=log_file,
                env={"PATH": commands.PATH, **(env or {})},
                cwd=cwd,
                start_new_session=True,
                preexec_fn=(lambda: _become(user)) if user else None,
                check=True,
                timeout=10,
            )
        return int(result.stdout)
    except (subprocess.SubprocessError, ValueError) as err:
        raise RequorumError(f"{argv[0]} could not be started: {err}") from err


def _become(user: str) -> None:
    uid, *groups = map(int, user.split(":"))
    os.setgroups(groups)
    os.setgid(groups[0])
    os.setuid(uid)


def find_writers_with_lsof(paths: Sequence[str]) -> dict[int, str]:
    """Return the names of the other processes that have one of ``paths`` open for writing, keyed by pid.

    Raises RequorumError if lsof fails.
    """
    if not paths:
        return {}
    try:
        result = commands.run(["sh", "-c", _RUN, "sh", *paths], seconds=_SECONDS, tied=False)
        if result.err.strip():
            raise commands.ProgramError(["lsof"], "failed", result.err)
    except commands.ProgramError as err:
        raise RequorumError(
            f"cannot determine whether a process is writing to {paths[0]}: {err}",
            hint="check that lsof works on this machine, then rerun the command",
        ) from err
    names, pid, name = {}, 0, ""
    for line in result.out.splitlines():
        if line.startswith("p"):
            pid = int(line[1:])
        elif line.startswith("c"):
            name = line[1:]
        elif line in ("aw", "au") and pid != os.getpid():
            names[pid] = name
    return names
