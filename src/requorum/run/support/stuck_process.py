"""An etcd that runs and does nothing: somebody has stopped it, or it waits for a disk that does not answer."""

import time
from collections.abc import Sequence
from pathlib import Path

from requorum.errors import RequorumError, Unreachable
from requorum.hosts.connection import Connection
from requorum.hosts.system import processes

BLOCKED_SECONDS = 40.0
"""Linux gives a disk 30 s for a request (SCSI), and tries again."""


def refuse(host: Connection, name: str, folders: Sequence[Path], since: dict[str, float]) -> None:
    """Raise RequorumError where the etcd on a member's folders hangs. ``since`` keeps when its threads began to wait."""
    for thread in host.call(processes.threads_on, list(folders)):
        if thread.state == "T":
            raise RequorumError(
                f"{name}: its etcd (pid {thread.pid}) was stopped by a signal, and answers nobody",
                hint=f"kill -CONT {thread.pid} on {host.name} lets it go on",
            )
        if thread.state == "D":
            began = since.setdefault(f"{host.name} {thread}", time.monotonic())
            if time.monotonic() > began + BLOCKED_SECONDS:
                raise Unreachable(
                    f"{name}: its etcd (pid {thread.pid}) has waited {BLOCKED_SECONDS:.0f} s for its disk: no signal ends that",
                    hint=f"look at the disk of {host.name} (dmesg), and power that host off where it does not answer",
                )
