"""Hosts are worked on in parallel: one way to do it."""

import contextlib
import math
import os
import resource
import threading
from collections.abc import Callable, Iterable
from concurrent.futures import Future, ThreadPoolExecutor, wait
from typing import TypeVar

T = TypeVar("T")
R = TypeVar("R")

MAX_THREADS = 256
DESCRIPTORS_PER_PROCESS = 8
"""A child process costs three pipe ends while it runs, and eight while it is being started."""
SPARE_DESCRIPTORS = 8


def at_once(act: Callable[[T], R], targets: Iterable[T], *, limit: int = MAX_THREADS) -> list[R]:
    """Act on all targets, at most ``limit`` at a time, and return the results in order.

    The first error is raised after all have finished. Ctrl-C drops the targets that have not started.
    """
    wanted = [*targets]
    pool = ThreadPoolExecutor(max_workers=limit)
    try:
        begun = [pool.submit(act, target) for target in wanted]  # not map: at an error it cancels what has not begun
        wait(begun)
    finally:
        pool.shutdown(cancel_futures=True)
    return [future.result() for future in begun]


def process_limit(wanted: int = MAX_THREADS) -> int:
    """Return how many of ``wanted`` child processes fit the limit on open files. Raises the soft limit if that helps."""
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


def in_time(act: Callable[[], R], seconds: float) -> R:
    """Act, and raise TimeoutError after so many seconds, which may be infinite. What is under way then goes on by itself."""
    if math.isinf(seconds):
        return act()
    result = Future[R]()

    def work() -> None:
        try:
            result.set_result(act())
        except BaseException as err:
            result.set_exception(err)

    threading.Thread(target=work, daemon=True).start()
    if not wait([result], max(seconds, 0)).done:
        raise TimeoutError("the time ran out")
    return result.result()
