"""Detect an etcd process that is suspended by a signal or blocked on an unresponsive disk."""

import time
from collections.abc import Sequence
from pathlib import Path

from requorum.errors import RequorumError, Unreachable
from requorum.hosts.connection import Connection
from requorum.hosts.system import processes

BLOCKED_SECONDS = 40.0
"""Seconds of blocked disk I/O after which etcd is considered hung. This exceeds Linux's 30 s SCSI timeout."""


def raise_if_hung(host: Connection, name: str, directories: Sequence[Path], blocked_since: dict[str, float]) -> None:
    """Raise RequorumError if the etcd process that uses ``directories`` is hung.

    ``blocked_since`` records, across calls, when each thread was first seen blocked.
    """
    for thread in host.call(processes.list_holder_threads, list(directories)):
        if thread.state == "T":
            raise RequorumError(
                f"{name}: etcd (pid {thread.pid}) was suspended by a signal and is not responding",
                hint=f"run `kill -CONT {thread.pid}` on {host.name} to resume the process",
            )
        if thread.state == "D":
            blocked_at = blocked_since.setdefault(f"{host.name} {thread}", time.monotonic())
            if time.monotonic() > blocked_at + BLOCKED_SECONDS:
                raise Unreachable(
                    f"{name}: etcd (pid {thread.pid}) has been blocked on disk I/O for {BLOCKED_SECONDS:.0f} s "
                    "and cannot be interrupted by a signal",
                    hint=f"check the disk on {host.name} with `dmesg`, and power off the host if the disk does "
                    "not respond",
                )
