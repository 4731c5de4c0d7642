"""Append a journal's lines to its copies on the hosts, in few round trips.

Invariants:

1. A copy gets its lines in the order in which they were written. A line that is not confirmed is sent again before the
   next one.
2. Once :meth:`HostCopies.wait` returns, every line is durable on each host that has not failed.
"""

import contextlib
import threading
from collections import defaultdict
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from requorum.base.errors import RequorumError, Unreachable
from requorum.hosts.connection import Connection
from requorum.hosts.parallel import Task, parallel_map
from requorum.hosts.remote import RemoteConnection
from requorum.hosts.system import append_only


class HostCopies:
    """The lines that are on their way to each copy. Any thread may use it."""

    def __init__(self) -> None:
        self._unconfirmed: dict[tuple[Connection, Path], list[bytes]] = defaultdict(list)
        self._sending: list[Task[None]] = []
        self._lock = threading.Lock()
        self._without_agent: dict[str, threading.Lock] = {}

    def append(self, host: Connection, path: Path, line: bytes, *, wait: bool) -> None:
        """Append a line. Raises RequorumError or OSError.

        Without ``wait``, a host with an agent gets it in the background, and a failure there shows with its next line.
        """
        if not _has_agent(host):
            with self._without_agent.setdefault(
                host.name, threading.Lock()
            ):  # the shell's append is not safe beside another
                host.call(append_only.append_if_dir_exists, path, line)
        elif wait:
            self._send(host, path, line)
        else:
            with self._lock:
                self._unconfirmed[host, path].append(line)
                self._sending.append(Task(lambda: self._send(host, path), daemon=True))

    def append_if_held(self, host: Connection, path: Path, line: bytes, lock: Path, holder: Mapping[str, Any]) -> bool:
        """Append a line in the same call that finds ``holder`` in the host's lock file. Raises Unreachable.

        Return False if that could not be done for any other reason. The caller then finds out why.
        """
        if not _has_agent(host):
            return False
        earlier = self._earlier(host, path)
        try:
            is_held = host.call(append_only.append_if_held, path, [*earlier, line], lock, dict(holder))
        except Unreachable:
            raise
        except (RequorumError, OSError):
            return False
        if is_held:
            self._confirm(host, path, earlier)
        return is_held

    def wait(self) -> None:
        """Wait for the lines that are being sent in the background."""
        for task in [*self._sending]:
            task.wait()
            with contextlib.suppress(ValueError):  # another thread has waited for it too
                self._sending.remove(task)

    def flush(self) -> None:
        """Wait, and then try once more to send the lines that have not arrived. Call this before a run stops."""

        def send_again(copy: tuple[Connection, Path]) -> None:
            with contextlib.suppress(RequorumError, OSError):
                self._send(*copy)

        self.wait()
        with self._lock:
            lacking = [copy for copy, lines in self._unconfirmed.items() if lines]
        parallel_map(send_again, lacking)

    def _send(self, host: Connection, path: Path, *lines: bytes) -> None:
        earlier = self._earlier(host, path)
        host.call(append_only.append_missing, path, [*earlier, *lines])
        self._confirm(host, path, earlier)

    def _earlier(self, host: Connection, path: Path) -> list[bytes]:
        with self._lock:
            return [*self._unconfirmed[host, path]]

    def _confirm(self, host: Connection, path: Path, lines: list[bytes]) -> None:
        with self._lock:
            pending = self._unconfirmed[host, path]
            pending[:] = [line for line in pending if line not in lines]


def _has_agent(host: Connection) -> bool:
    return isinstance(host, RemoteConnection) and host.has_python
