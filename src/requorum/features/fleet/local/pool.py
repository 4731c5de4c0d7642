"""Start workers through a template process, watch them, and produce one result for each.

The fleet command cannot fork safely, because its progress display has threads. multiprocessing's fork server does not
fit either: it imports the caller's main module again, and keeps the environment of its first use.
"""

import contextlib
import logging
import math
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from dataclasses import dataclass
from multiprocessing import reduction
from multiprocessing.connection import Connection, Pipe, wait

from requorum.base.errors import INTERRUPTED
from requorum.features.fleet import results
from requorum.features.fleet.local import worker
from requorum.features.fleet.local.records import store_failure
from requorum.features.fleet.reports import ClusterResult, Operation
from requorum.hosts.system import commands

_BOOT = (
    "import gc, sys; gc.set_threshold(20000); sys.path[:] = sys.argv[1:]; "
    "from requorum.features.fleet.local.template import main; main()"
)


KILL_SECONDS = worker.GRACE_SECONDS + 2
"""How long after its timeout or an interruption a worker is killed, if it has not exited by itself."""


class Forker:
    """A running template process."""

    def __init__(self) -> None:
        flags = ["-I" if sys.flags.isolated else "-P", "-X", f"utf8={sys.flags.utf8_mode}"]
        if sys.dont_write_bytecode:
            flags.append("-B")
        self._control, theirs = Pipe()
        with theirs:
            self._process = subprocess.Popen(
                [sys.executable, *flags, "-c", _BOOT, *sys.path],
                stdin=theirs.fileno(),
                stdout=subprocess.DEVNULL,
                start_new_session=True,
            )

    @property
    def alive(self) -> bool:
        """Whether the template process can start workers."""
        return not self._control.poll()  # between requests, only the end of input is readable

    def fork(self, operation: Operation) -> tuple[int, Connection]:
        """Start a worker, and return its process ID and its channel. Raises OSError."""
        channel, theirs = Pipe()
        with theirs:
            self._control.send(("fork", operation))
            reduction.send_handle(self._control, theirs.fileno(), self._process.pid)
            return self._reply(), channel

    def wait(self, pid: int) -> int | None:
        """Wait for a worker, whose ID stays reserved until then. Return its status, or None if the template died."""
        try:
            self._control.send(("wait", pid))
            return self._reply()
        except OSError:
            return None

    def close(self) -> None:
        """End the template process. Its workers keep running."""
        self._control.close()
        self._process.kill()
        self._process.wait()

    def _reply(self) -> int:
        try:
            reply: int | OSError = self._control.recv()
        except EOFError:
            raise ChildProcessError("the process that starts workers has exited") from None
        if isinstance(reply, OSError):
            raise reply
        return reply


@dataclass(slots=True, kw_only=True, eq=False)
class _Child:
    assignment: worker.Assignment
    forker: Forker
    pid: int
    channel: Connection
    kill_at: float = math.inf
    result: ClusterResult | None = None

    def restart_timeout(self) -> None:
        self.kill_at = time.monotonic() + (self.assignment.timeout or math.inf) + KILL_SECONDS


class Pool:
    """The workers of one command. Its length is the number that are running."""

    def __init__(self, working: Callable[[str, str], None]) -> None:
        self._working = working
        self._forkers: list[Forker] = []
        self._children: list[_Child] = []
        self._stopping = False

    def __len__(self) -> int:
        return len(self._children)

    def start(self, assignment: worker.Assignment) -> None:
        """Start a worker. Raises OSError if this machine cannot."""
        if not self._forkers or not self._forkers[-1].alive:
            self._forkers.append(Forker())
        pid, channel = self._forkers[-1].fork(assignment.task.operation)
        child = _Child(assignment=assignment, forker=self._forkers[-1], pid=pid, channel=channel)
        child.restart_timeout()
        channel.send(assignment)
        self._children.append(child)

    def collect(self, seconds: float) -> list[ClusterResult]:
        """Wait up to ``seconds`` for a message, and return the results of the workers that have ended."""
        ready = wait([child.channel for child in self._children], seconds)
        found = []
        for child in [*self._children]:
            if child.channel in ready and not self._receive(child):
                found.append(self._reap(child))
            elif time.monotonic() >= child.kill_at:
                found.append(self._kill(child))
        return [result for result in found if result]

    def stop(self) -> None:
        """Ask recoveries to stop at a safe point, and abort other tasks. An aborted task has no result."""
        if self._stopping:
            return
        self._stopping = True
        for child in self._children:
            with contextlib.suppress(OSError):
                os.kill(child.pid, signal.SIGTERM)
            if child.assignment.abortable:
                child.kill_at = time.monotonic() + KILL_SECONDS
        for child in self._children:
            if not child.assignment.abortable:
                self._working(child.assignment.task.cluster.name, "stopping at a safe point")

    def close(self) -> None:
        """Ask the remaining workers to stop, without waiting for them."""
        self._working = lambda _cluster, _activity: None
        self.stop()
        for child in self._children:
            child.channel.close()
        for forker in self._forkers:
            forker.close()

    def _receive(self, child: _Child) -> bool:
        """Handle a worker's pending messages. Return False once it has sent its result or exited."""
        name = child.assignment.task.cluster.name
        while child.channel.poll():
            try:
                message: worker.Message = child.channel.recv()
            except (EOFError, OSError):
                return False
            match message:
                case worker.Claimed() if not self._stopping:
                    child.restart_timeout()
                    self._working(name, "starting")
                case worker.Activity(text):
                    self._working(name, text)
                case worker.Call(host, text):
                    logging.getLogger(worker.CALL_LOGGER).debug("%s", text, extra={"host": f"{name}: {host}"})
                case ClusterResult():
                    child.result = message
                    return False
        return True

    def _reap(self, child: _Child) -> ClusterResult | None:
        self._remove(child)
        status = child.forker.wait(child.pid)
        if child.result or (self._stopping and status == INTERRUPTED):
            return child.result
        return store_failure(child.assignment.records, results.crashed(child.assignment.task, _describe_exit(status)))

    def _kill(self, child: _Child) -> ClusterResult | None:
        """Kill a worker without waiting for it, because a process that is blocked on a dead disk never exits."""
        self._remove(child)
        if self._stopping:
            return None
        return store_failure(child.assignment.records, results.timed_out(child.assignment.task))

    def _remove(self, child: _Child) -> None:
        if child.result is None:
            commands.kill_with_children(child.pid)
        self._children.remove(child)
        child.channel.close()


def _describe_exit(status: int | None) -> str:
    if status is None:
        return "its process exited"
    if status == INTERRUPTED:
        return "its process was interrupted"
    if status == -signal.SIGKILL:
        return "its process was killed; if this machine ran out of memory, lower --parallel"
    return f"its process was killed by signal {-status}" if status < 0 else f"its process exited with status {status}"
