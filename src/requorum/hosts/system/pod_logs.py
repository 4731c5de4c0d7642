"""Find out why a static pod is failing, from its container logs and kubelet's journal."""

from __future__ import annotations

import calendar
import contextlib
import re
import time
from pathlib import Path

from requorum.etcdfiles import server_messages
from requorum.hosts.system import files, systemd
from requorum.shellwords import quote

LOGS = Path("/var/log/pods")
_LINES = 400
_STAMP = re.compile(r"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)(?:\.\d+)?(Z|[+-]\d\d:\d\d) ")
_NAME_RESERVED = re.compile(r'is reserved for \\*"(\w+)')
RESTART_THRESHOLD = 2
"""The number of restarts at which an etcd pod is reported as failing.

One restart is normal, because kubelet may kill an etcd that is still waiting for its peers. Repeated restarts suggest a
misconfigured probe, or an etcd that never becomes healthy.
"""
_BYTES = 65536


def read_file_age(path: str) -> float:
    """Return the seconds since a file was last modified, or infinity if it is missing."""
    return max(time.time() - _modified_at(Path(path)), 0.0)


def _modified_at(path: Path) -> float:
    try:
        return path.stat().st_mtime
    except OSError:
        return float("-inf")


def find_newest_log(namespace: str, pod: str, container: str, root: str = "") -> Path | None:
    """Return a container's newest log file across all instances of its pod. Each manifest change creates a new
    instance.

    ``root`` is kubelet's podLogsDir, if set.
    """
    logs = Path(root or LOGS).glob(f"{namespace}_{pod}_*/{container}/*.log")
    return max(logs, key=lambda path: (_modified_at(path), len(path.name), path.name), default=None)


def read_fatal_error(namespace: str, pod: str, container: str, seconds: float, root: str = "") -> str:
    """Return the last fatal error that a container logged within the past ``seconds``, or an empty string."""
    path = find_newest_log(namespace, pod, container, root)
    if path is None or read_file_age(str(path)) > seconds:
        return ""
    try:
        text = read_log_tail(path, time.time() - seconds)
    except OSError:
        return ""
    error = server_messages.fatal_error(text)
    return f"{error} ({path})" if error else ""


def read_log_tail(path: Path, since: float = 0.0) -> str:
    """Return the last lines of a container log, without the runtime's timestamp and stream prefix.

    Lines written before the Unix time ``since`` are omitted.
    """
    lines = files.read_tail(path, _BYTES).decode(errors="replace").splitlines()
    return "\n".join(line.split(" ", 3)[-1] for line in lines if _line_timestamp(line) >= since)


def _line_timestamp(line: str) -> float:
    """Return a log line's Unix time, rounded up. A line without a timestamp gets infinity, so it is treated as recent."""
    match = _STAMP.match(line)
    if match is None:
        return float("inf")
    stamp, zone = match.group(1), match.group(2)
    try:
        seconds = calendar.timegm(time.strptime(stamp, "%Y-%m-%dT%H:%M:%S"))
    except ValueError:
        return float("inf")
    if zone != "Z":
        utc_offset = int(zone[1:3]) * 3600 + int(zone[4:6]) * 60
        seconds -= -utc_offset if zone[0] == "-" else utc_offset
    return seconds + 1.0


def read_kubelet_error(unit: str, pod: str, seconds: float) -> str:
    """Return the last error about a pod that kubelet logged within the past ``seconds``, or an empty string.

    CrashLoopBackOff errors are ignored, because their cause is in the container's own log.
    """
    lines = [
        line for line in systemd.read_log_or_error(unit, _LINES, seconds).splitlines() if pod in line and "rror" in line
    ]
    lines = [line for line in lines if "CrashLoopBackOff" not in line]
    if not lines:
        return ""
    name_conflict = _NAME_RESERVED.search(lines[-1])
    if name_conflict:
        return (
            f"kubelet cannot run {pod}: a leftover sandbox is using its name (run "
            f"`crictl rmp --force {quote(name_conflict.group(1))}` to remove the sandbox)"
        )
    return f"kubelet cannot run {pod}: {lines[-1].rpartition(' desc = ')[2][:500]}"


def diagnose_restarts(namespace: str, pod: str, container: str, seconds: float, root: str = "") -> str:
    """Return a message if a container keeps restarting without logging a fatal error, or an empty string otherwise.

    The last restart must be within the past ``seconds``. Restarts are counted from the numbered log files, because
    kubelet logs probe failures only at ``-v 2`` or higher.
    """
    path = find_newest_log(namespace, pod, container, root)
    if path is None or not path.stem.isdigit() or int(path.stem) < RESTART_THRESHOLD:
        return ""
    previous = path.with_name(f"{int(path.stem) - 1}.log")
    if read_file_age(str(previous)) > seconds:
        return ""  # the last restart is too old to be relevant
    for log in (path, previous):
        with contextlib.suppress(OSError):
            if server_messages.fatal_error(read_log_tail(log)):
                return ""
    return (
        f"kubelet has restarted {pod} {int(path.stem)} times, but etcd logged no fatal error: either the "
        "liveness or startup probe in the manifest is failing, or the pod has too little memory"
    )
