"""Track the host operations and transfers that this process is waiting for, so that the CLI can show progress."""

import contextlib
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass


@dataclass(frozen=True, slots=True, kw_only=True)
class Activity:
    """An operation in progress on a host.

    - ``describe``: returns the progress text, and is called only if that text is shown.
    - ``began``: the start time on the monotonic clock.
    """

    host: str
    describe: Callable[[], str]
    began: float


@dataclass(slots=True, kw_only=True, eq=False)
class Transfer:
    """A transfer in progress. ``total`` and ``done`` are in bytes, and ``began`` is on the monotonic clock."""

    label: str
    total: int
    began: float
    done: int = 0


_TRANSFERS: list[Transfer] = []
_BY_THREAD: dict[int, Activity] = {}
_LATEST: list[Activity] = []


@contextlib.contextmanager
def waiting(host: str, describe: Callable[[], str]) -> Iterator[None]:
    """Record that this thread is waiting for a host during the block. A nested wait temporarily hides the outer one."""
    thread = threading.get_ident()
    outer = _BY_THREAD.get(thread)
    _BY_THREAD[thread] = activity = Activity(host=host, describe=describe, began=time.monotonic())
    try:
        yield
    finally:
        _LATEST[:] = [activity]
        if outer is None:
            _BY_THREAD.pop(thread, None)
        else:
            _BY_THREAD[thread] = outer


@contextlib.contextmanager
def transferring(label: str, total: int) -> Iterator[Callable[[int], None]]:
    """Record a transfer during the block, and yield a thread-safe function that adds to the bytes transferred.

    ``total`` may be an estimate, or 0 if the size is unknown.
    """
    transfer, lock = Transfer(label=label, total=total, began=time.monotonic()), threading.Lock()

    def advance(byte_count: int) -> None:
        with lock:
            transfer.done += byte_count

    _TRANSFERS.append(transfer)
    try:
        yield advance
    finally:
        _TRANSFERS.remove(transfer)


def transfers() -> list[Transfer]:
    """Return the transfers in progress, oldest first."""
    return _TRANSFERS.copy()


def current() -> list[Activity]:
    """Return the longest-running activity on each host, sorted by host name."""
    newest_first = sorted(_BY_THREAD.copy().values(), key=lambda activity: -activity.began)
    by_host = {activity.host: activity for activity in newest_first}
    return [by_host[host] for host in sorted(by_host)]


def latest() -> Activity | None:
    """Return the activity that finished most recently, if any."""
    return _LATEST[0] if _LATEST else None
