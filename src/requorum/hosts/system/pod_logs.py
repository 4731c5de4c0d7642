"""Read a static pod's container logs, and kubelet's errors about it."""

from __future__ import annotations

import re
import time
from collections.abc import Sequence
from pathlib import Path

from requorum.base.shell.shellwords import quote
from requorum.hosts.system import files, systemd

LOGS = Path("/var/log/pods")
_LINES = 400
_NAME_RESERVED = re.compile(r'is reserved for \\*"(\w+)')
_SYNC_ERROR = "Error syncing pod"
"""How kubelet reports that it cannot run a pod. Its other errors, such as those about mirror pods, are harmless."""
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


def read_log_tail(path: Path) -> str:
    """Return the last lines of a container log, without the runtime's prefixes."""
    return without_prefixes(files.read_tail(path, _BYTES).decode(errors="replace").splitlines())


def without_prefixes(lines: Sequence[str]) -> str:
    """Return a container's output, given the lines of its log. The runtime splits a long line into parts tagged P."""
    parts = [(*line.split(" ", 3), "", "", "")[2:4] for line in lines]
    return "".join(text if tag == "P" else f"{text}\n" for tag, text in parts)


def read_kubelet_error(unit: str, pod: str, seconds: float) -> tuple[str, bool]:
    """Return the last error about a pod that kubelet logged within the past ``seconds``, or an empty string.

    The second value says whether the error is about a leftover sandbox. CrashLoopBackOff errors are ignored, because
    their cause is in the container's own log.
    """
    journal = systemd.read_log_or_error(unit, _LINES, seconds).splitlines()
    lines = [line for line in journal if pod in line and _SYNC_ERROR in line and "CrashLoopBackOff" not in line]
    if not lines:
        return "", False
    name_conflict = _NAME_RESERVED.search(lines[-1])
    if name_conflict:
        return (
            f"kubelet cannot run {pod}: a leftover sandbox is using its name (run "
            f"`crictl rmp --force {quote(name_conflict.group(1))}` to remove the sandbox)"
        ), True
    return f"kubelet cannot run {pod}: {lines[-1].rpartition(' desc = ')[2][:500]}", False
