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
from requorum.hosts import batching
from requorum.hosts.connection import Connection
from requorum.hosts.parallel import Task, parallel_map
from requorum.hosts.system import append_only


class HostCopies:
    """The lines that are on their way to each copy. Any thread may use it."""

    def __init__(self) -> None:
        self._unconfirmed: dict[tuple[Connection, Path], list[bytes]] = defaultdict(list)
        self._sending: dict[Task[None], bool] = {}
        self._lock = threading.Lock()
        self._without_agent: dict[str, threading.Lock] = {}

    def append(self, host: Connection, path: Path, line: bytes, *, wait: bool, is_shared: bool = True) -> None:
        """Append a line. Raises RequorumError or OSError.

        Without ``wait``, a host with an agent gets it in the background, and a failure there shows with its next line.
        ``is_shared`` says that the line counts only if a majority of the hosts has it.
        """
        if not batching.has_agent(host):
            with self._without_agent.setdefault(
                host.name, threading.Lock()
            ):  # the shell's append is not safe beside another
                host.call(append_only.append_if_dir_exists, path, line)
        elif wait:
            self._send(host, path, line)
        else:
            with self._lock:
                self._unconfirmed[host, path].append(line)
                self._sending[Task(lambda: self._send(host, path), daemon=True)] = is_shared

    def append_if_held(self, host: Connection, path: Path, line: bytes, lock: Path, holder: Mapping[str, Any]) -> bool:
        """Append a line in the same call that finds ``holder`` in the host's lock file. Raises Unreachable.

        Return False if that could not be done for any other reason. The caller then finds out why.
        """
        earlier = self.unconfirmed(host, path)
        is_held = batching.has_agent(host) and try_append_if_held(host, path, [*earlier, line], lock, holder)
        if is_held:
            self._confirm(host, path, earlier)
        return is_held

    def wait(self, *, only_shared: bool = False) -> None:
        """Wait for the lines that are being sent in the background."""
        with self._lock:
            tasks = [task for task, is_shared in self._sending.items() if is_shared or not only_shared]
        for task in tasks:
            task.wait()
            with self._lock:
                self._sending.pop(task, None)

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
        earlier = self.unconfirmed(host, path)
        host.call(append_only.append_missing, path, [*earlier, *lines])
        self._confirm(host, path, earlier)

    def unconfirmed(self, host: Connection, path: Path) -> list[bytes]:
        """Return the lines that must be sent before a copy's next one."""
        with self._lock:
            return [*self._unconfirmed[host, path]]

    def _confirm(self, host: Connection, path: Path, lines: list[bytes]) -> None:
        with self._lock:
            pending = self._unconfirmed[host, path]
            pending[:] = [line for line in pending if line not in lines]


def try_append_if_held(host: Connection, path: Path, lines: list[bytes], lock: Path, holder: Mapping[str, Any]) -> bool:
    """Append lines if the lock file has ``holder``, and return whether that was done. Raises Unreachable."""
    try:
        # A pipeline takes each Path among the arguments for a file that changes, and the lock does not.
        return batching.expect(True, host, append_only.append_if_held, path, lines, str(lock), dict(holder))
    except Unreachable:
        raise
    except (RequorumError, OSError):
        return False
