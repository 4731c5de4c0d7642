"""Poll until a condition holds. Runs on the hosts too: Python 3.8, standard library only."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from typing import TypeVar

T = TypeVar("T")


def attempts(timeout: float, interval: float) -> Iterator[float]:
    """Yield the seconds that remain, at once and then after each pause of ``interval`` seconds.

    The iteration stops when an attempt ends after ``timeout`` seconds, so there is always at least one attempt. Use this
    instead of :func:`wait_until` in a loop that keeps state; its ``else`` clause handles the timeout.
    """
    deadline = time.monotonic() + timeout
    while True:
        yield max(deadline - time.monotonic(), 0.0)
        remaining = deadline - time.monotonic()
        if remaining <= 0:
            return
        time.sleep(min(interval, remaining))


def wait_until(condition: Callable[[], T], timeout: float, interval: float = 0.1) -> T | None:
    """Return the first true result of ``condition``, or None if there is none within ``timeout`` seconds."""
    for _ in attempts(timeout, interval):
        if result := condition():
            return result
    return None
