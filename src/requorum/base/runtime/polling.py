"""Poll until a condition holds. This module also runs on hosts, so it may use only Python 3.8's standard library."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from typing import TypeVar

from requorum.base.runtime import barrier

T = TypeVar("T")


def attempts(timeout: float, interval: float) -> Iterator[float]:
    """Yield once per polling attempt, sleeping ``interval`` seconds in between, until ``timeout`` seconds have passed.

    Each value is the number of seconds left. There is always at least one attempt. Use this instead of
    :func:`wait_until` if the loop keeps state, and handle the timeout in the loop's ``else`` clause.
    """
    deadline = time.monotonic() + timeout
    while True:
        yield max(deadline - time.monotonic(), 0.0)
        barrier.settle()
        remaining = deadline - time.monotonic()
        if remaining <= 0:
            return
        time.sleep(min(interval, remaining))


def wait_until(condition: Callable[[], T], timeout: float, interval: float = 0.1) -> T | None:
    """Poll ``condition`` and return its first truthy result, or None after ``timeout`` seconds."""
    for _ in attempts(timeout, interval):
        if result := condition():
            return result
    return None
