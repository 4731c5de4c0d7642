"""Run work in parallel threads. This module also runs on hosts, so it may use only Python 3.8's standard library."""

from __future__ import annotations

import collections
import contextlib
import math
import os
import threading
from collections.abc import Callable, Iterable, Iterator
from typing import Generic, TypeVar

from requorum.base.runtime import barrier

T = TypeVar("T")
R = TypeVar("R")

MAX_THREADS = 256
DESCRIPTORS_PER_PROCESS = 8
"""The peak number of file descriptors needed to start a child process."""
SPARE_DESCRIPTORS = 8


class Task(Generic[R]):
    """A function call that starts immediately in its own thread.

    The task does not delay process exit if ``daemon`` is set or if a daemon thread creates it.
    """

    def __init__(self, function: Callable[[], R], *, daemon: bool = False) -> None:
        barrier.settle()
        self._finished = threading.Event()
        self._error: BaseException | None = None
        threading.Thread(target=self._run, args=(function,), daemon=daemon or None).start()

    def _run(self, function: Callable[[], R]) -> None:
        try:
            self._result = function()
        except BaseException as err:
            self._error = err
        finally:
            self._finished.set()

    def wait(self, timeout: float = math.inf) -> bool:
        """Wait up to ``timeout`` seconds for the function to finish, and return whether it has."""
        return self._finished.wait(None if timeout == math.inf else max(timeout, 0))

    def result(self) -> R:
        """Wait for the function to finish, then return its result or raise its error."""
        self.wait()
        if self._error is not None:
            raise self._error
        return self._result


@contextlib.contextmanager
def in_background(function: Callable[[], R]) -> Iterator[Task[R]]:
    """Run ``function`` in a thread during the ``with`` block, and wait for it when the block exits.

    An exception from ``function`` is raised only if the caller calls :meth:`Task.result`.
    """
    task = Task(function)
    try:
        yield task
    finally:
        task.wait()


def parallel_map(
    function: Callable[[T], R], targets: Iterable[T], *, limit: int = MAX_THREADS, abandon: bool = False
) -> list[R]:
    """Call ``function`` on each target, at most ``limit`` at a time, and return the results in order.

    If any calls fail, wait for the rest and then raise the error of the first failed target. Ctrl-C cancels the calls
    that have not started. It waits for the running calls, unless ``abandon`` is set.
    """
    pending = collections.deque(enumerate(targets))
    results: dict[int, R] = {}
    errors: dict[int, BaseException] = {}

    def work() -> None:
        while True:
            try:
                position, target = pending.popleft()
            except IndexError:
                return
            try:
                results[position] = function(target)
            except BaseException as err:
                errors[position] = err

    workers: list[Task[None]] = []
    try:
        for _ in range(min(limit, len(pending))):
            workers.append(Task(work))
        for worker in workers:
            worker.wait()
    finally:
        pending.clear()
        for worker in () if abandon else workers:
            worker.wait()
    if errors:
        raise errors[min(errors)]
    return [results[position] for position in sorted(results)]


def process_limit(wanted: int = MAX_THREADS) -> int:
    """Return how many child processes, up to ``wanted``, can run within RLIMIT_NOFILE. Increase the soft limit if
    needed.
    """
    import resource  # python3-minimal on a host lacks it

    taken = SPARE_DESCRIPTORS
    with contextlib.suppress(OSError):
        taken += len(os.listdir("/dev/fd"))
    needed = taken + wanted * DESCRIPTORS_PER_PROCESS
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    soft, hard = (needed if limit == resource.RLIM_INFINITY else min(limit, needed) for limit in limits)
    if soft < hard:
        with contextlib.suppress(OSError, ValueError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (hard, limits[1]))
            soft = hard
    return max((soft - taken) // DESCRIPTORS_PER_PROCESS, 1)


def call_with_timeout(function: Callable[[], R], seconds: float) -> R:
    """Return the result of ``function``, or raise TimeoutError after ``seconds``, which may be infinite.

    After a timeout, the function keeps running in a background thread.
    """
    if math.isinf(seconds):
        return function()
    task = Task(function, daemon=True)
    if not task.wait(seconds):
        raise TimeoutError("timed out")
    return task.result()
