"""Complete an :class:`Ending` with what the program's own log and the kernel's log show."""

from __future__ import annotations

import calendar
import re
import time
from dataclasses import replace

from requorum.etcd import server_messages
from requorum.hosts.system import commands
from requorum.hosts.system.ending import SIGKILL, SIGTERM, Ending
from requorum.hosts.timeouts import composite

LINES = 3000
"""How many lines to read. After a fatal error, Go prints the stack of every goroutine."""
_STAMP = re.compile(r"(\d{4}-\d\d-\d\d)[T ](\d\d:\d\d:\d\d)(\.\d+)?(?:Z| UTC|([+-])(\d\d):(\d\d))")
_DAEMON_FATAL = re.compile(
    r'^F\d{4} |"command failed"|failed to run Kubelet|"Failed to start |^Error: |level=fatal|^panic: '
    r"|^fatal error: |^failed to start daemon|^containerd: |^unable to configure the Docker daemon"
)
"""How kubelet, containerd, CRI-O and Docker report the error on which they exit."""
_KLOG_HEADER = re.compile(r'^[EF]\d{4} \S+ +\d+ \S+\] (?:"command failed" err=)?')
_OOM_KILL = re.compile(r"(Memory cgroup out|Out) of memory[^:]*: Kill(?:ed)? process \d+ \(etcd\)")
_SWAP_ERROR = "running with swap on"
_RUNTIME_ERROR = "validate service connection"
_KERNEL_SLACK_SECONDS = 10


def parse_time(text: str) -> float:
    """Return the Unix time of an RFC 3339 or systemd timestamp at the start of ``text``, or 0."""
    match = _STAMP.match(text)
    if match is None:
        return 0.0
    day, clock, fraction, sign, hours, minutes = match.groups()
    try:
        seconds = calendar.timegm(time.strptime(f"{day} {clock}", "%Y-%m-%d %H:%M:%S"))
    except ValueError:
        return 0.0
    offset = int(f"{sign}1") * (int(hours) * 3600 + int(minutes) * 60) if sign else 0
    return max(seconds + float(fraction or 0) - offset, 0.0)  # an engine writes the year 1 for "never"


def with_container_status(ending: Ending, status: int, *, out_of_memory: bool = False) -> Ending:
    """Add a container's exit status, which is 128 plus the number of a fatal signal."""
    signal = status - 128 if 128 < status <= 128 + 64 else 0
    ending = replace(ending, exit_status=None if signal else status, signal=signal)
    if status in (255, -1):  # what runtimes record for a container that they find dead after a power cut
        return replace(ending, result="unknown", exit_status=None)
    # A runtime keeps its mark from any OOM event in the container's life, even if etcd survived it.
    if out_of_memory and status != 0:
        return replace(ending, result="out-of-memory")
    # As PID 1, a Go program exits with 2 on a SIGTERM that it does not handle yet. A panic, which also exits with 2,
    # shows in the log. An engine sends SIGKILL if a stop takes too long, and reports an OOM kill separately.
    if status in (0, 2) or signal in (SIGTERM, SIGKILL):
        return replace(ending, result="stopped")
    return replace(ending, result="killed" if signal else "failed")


def with_etcd_log(ending: Ending, log: str) -> Ending:
    """Add what etcd logged during the start that ended."""
    ending = replace(ending, no_quorum=server_messages.lacks_leader(log))
    if ending.result in ("out-of-memory", "start-timeout"):
        return ending
    if server_messages.was_told_to_stop(log):  # etcd can log errors, and even panic, while it shuts down
        return replace(ending, result="stopped")
    if line := server_messages.exit_error(log, failed=ending.result == "failed"):
        return replace(ending, result="failed", last_fatal_line=line)
    return ending


def with_daemon_log(ending: Ending, log: str) -> Ending:
    """Add the error on which kubelet or a container runtime exited."""
    lines = [line for line in log.splitlines() if _DAEMON_FATAL.search(line)]
    if ending.result != "failed" or not lines:
        return ending
    line = _KLOG_HEADER.sub("", lines[-1])
    return replace(
        ending,
        last_fatal_line=line[: server_messages.MAX_LENGTH],
        refused_swap=_SWAP_ERROR in line,
        lacked_runtime=_RUNTIME_ERROR in line,
    )


@composite
def with_kernel_log(ending: Ending) -> Ending:
    """Add an OOM kill of etcd that the kernel logged at the time of the end.

    Only the kernel tells a limit from a host that ran out of memory, and a supervisor can miss the kill altogether.
    """
    # After a power cut, a runtime records the time of the next boot. A kill from around then was of another process.
    possible = ending.signal == SIGKILL or ending.result == "out-of-memory"
    if not (possible and ending.at):
        return ending
    window = [f"--since=@{ending.at - _KERNEL_SLACK_SECONDS:.0f}", f"--until=@{ending.at + _KERNEL_SLACK_SECONDS:.0f}"]
    argv = ["journalctl", "_TRANSPORT=kernel", *window, "-n", str(LINES), "-o", "cat", "--no-pager"]
    try:
        kills = _OOM_KILL.findall(commands.run(argv, seconds=30.0, tied=False).out)
    except commands.ProgramError:
        return ending
    if not kills:
        return ending
    return replace(ending, result="out-of-memory", memory_scope="host" if kills[-1] == "Out" else "limit")
