"""Run one task in a forked process.

The messages between the engine and a worker are pickled, and travel only over a private socket pair.

A worker has its own session, enforces its own timeout and stores its own result. It therefore finishes even if the
fleet command is killed or loses its terminal.
"""

import _thread
import contextlib
import functools
import logging
import os
import signal
import threading
import time
import traceback
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from multiprocessing.connection import Connection
from pathlib import Path
from typing import NoReturn

from requorum.base.errors import INTERRUPTED, RequorumError, UsageError
from requorum.base.runtime import private_dirs
from requorum.base.user_input import input_files
from requorum.features.fleet import results
from requorum.features.fleet.engine import Task
from requorum.features.fleet.local import records
from requorum.features.fleet.local.records import DirectoryRecords, store_failure
from requorum.features.fleet.reports import ClusterResult
from requorum.features.fleet.tasks.perform import perform
from requorum.hosts.ssh.logins import SHARED_SLOTS
from requorum.hosts.system import commands
from requorum.operations.credentials import EtcdAuth, resolve
from requorum.operations.hosts import HostSelection

CALL_LOGGER = "requorum.calls"
GRACE_SECONDS = 2.0
"""How long an aborted task may take to remove its temporary files."""
SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGALRM)
"""The signals that stop a task. They are blocked until the worker can handle them."""
_POLL_SECONDS = 0.1
_MAX_TIMER_SECONDS = 1e8  # the limit of setitimer on macOS


@dataclass(frozen=True, slots=True, kw_only=True)
class Assignment:
    """The only message to a worker. ``where`` can contain passwords, and ``secrets`` has the contents of key files."""

    task: Task
    records: DirectoryRecords
    where: HostSelection = field(repr=False)
    logins: int
    log_calls: bool
    secrets: dict[Path, bytes] = field(default_factory=dict, repr=False)

    @property
    def abortable(self) -> bool:
        """Whether the task may be ended at any point. A recovery is only asked to stop."""
        return self.task.operation != "recover"

    @property
    def timeout(self) -> float:
        """The seconds after which the task is aborted, or 0 for no limit."""
        return self.task.timeout + self.task.wait if self.abortable and self.task.timeout else 0.0


@dataclass(frozen=True, slots=True)
class Claimed:
    """The worker has claimed its task, and the timeout starts again."""


@dataclass(frozen=True, slots=True)
class Activity:
    """What the task is doing."""

    text: str


@dataclass(frozen=True, slots=True)
class Call:
    """A call on a host, for ``--verbose``."""

    host: str
    text: str


Message = Claimed | Activity | Call | ClusterResult


def without_prompts(where: HostSelection) -> HostSelection:
    """Ask for any passwords now, and return options that can be sent to workers, which have no terminal."""
    password = functools.partial(str, where.password())
    return replace(where, password=password, accept=None, tell=str, etcd_auth=_with_password(where.etcd_auth))


def _with_password(auth: EtcdAuth) -> EtcdAuth:
    try:
        credentials = resolve(auth, os.environ)
    except UsageError:
        if not auth.optional:
            raise
        credentials = None
    if credentials and credentials.password:
        return EtcdAuth(user=credentials.user, password=credentials.password, optional=auth.optional)
    return replace(auth, prompt=None)


def main(channel: Connection) -> NoReturn:
    """Receive an assignment, run it, send the result, and exit."""
    os.setsid()
    os.register_at_fork(after_in_child=channel.close)  # the engine detects this process's exit by the end of input
    _Worker(channel, channel.recv()).run()


class _Worker:
    def __init__(self, channel: Connection, assignment: Assignment) -> None:
        self._channel = channel
        self._assignment = assignment
        self._task = assignment.task
        self._signal = 0
        self._abortable = True
        self._sending = threading.Lock()
        self._exiting = threading.Lock()

    def run(self) -> NoReturn:
        input_files.adopt_secrets(self._assignment.secrets)
        SHARED_SLOTS.limit = self._assignment.logins
        if self._assignment.log_calls:
            logging.getLogger(CALL_LOGGER).addHandler(_CallForwarder(self._send))
            logging.getLogger(CALL_LOGGER).setLevel(logging.DEBUG)
        for number in SIGNALS:
            signal.signal(number, self._stop)
        try:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, SIGNALS)
            result = self._perform()
            self._abortable = False
        except KeyboardInterrupt:
            self._exit_aborted()
        with self._exiting:
            self._send(result)
            os._exit(0)

    def _perform(self) -> ClusterResult:
        records, where = self._assignment.records, replace(self._assignment.where, tell=self._working)
        try:
            self._claim()
            self._abortable = self._assignment.abortable
            return perform(self._task, records, where, self._working, lambda: bool(self._signal))
        except RequorumError as err:
            return store_failure(records, results.from_error(self._task, err))
        except Exception as err:  # a bug must cost only this cluster's row
            return store_failure(records, results.crashed(self._task, traceback.format_exception_only(err)[-1].strip()))

    def _claim(self) -> None:
        """Wait until no other process runs this task. The wait and the task each get the full timeout."""
        directory, timeout = self._assignment.records.directory, min(self._assignment.timeout, _MAX_TIMER_SECONDS)
        signal.setitimer(signal.ITIMER_REAL, timeout)
        if not records.claim(directory, self._task):
            self._working("waiting for an earlier command that is still working on this cluster")
            while not records.claim(directory, self._task):
                time.sleep(_POLL_SECONDS)
        signal.setitimer(signal.ITIMER_REAL, timeout)
        self._send(Claimed())

    def _stop(self, number: int, _frame: object) -> None:
        if self._signal:
            return
        self._signal = number
        if self._abortable:
            # The threading module takes locks, which the interrupted code may hold.
            _thread.start_new_thread(self._exit_after_grace, ())
            commands.kill_with_children(os.getpid())  # unblocks the threads that wait for ssh
            raise KeyboardInterrupt

    def _exit_after_grace(self) -> NoReturn:
        time.sleep(GRACE_SECONDS)
        self._exit_aborted()

    def _exit_aborted(self) -> NoReturn:
        with self._exiting:
            if self._signal == signal.SIGALRM:
                self._send(store_failure(self._assignment.records, results.timed_out(self._task)))
            commands.kill_with_children(os.getpid())
            private_dirs.remove_all()
            os._exit(INTERRUPTED)

    def _working(self, text: str) -> None:
        self._send(Activity(text))

    def _send(self, message: Message) -> None:
        with self._sending, contextlib.suppress(OSError):  # the fleet command may have been killed
            self._channel.send(message)


class _CallForwarder(logging.Handler):
    def __init__(self, send: Callable[[Call], None]) -> None:
        super().__init__()
        self._send = send

    def emit(self, record: logging.LogRecord) -> None:
        self._send(Call(vars(record)["host"], record.getMessage()))
