"""Let a thread hold work back, and have it done before the thread does something that cannot be taken back.

Whatever starts a thread, waits, or writes outside the work's own channel calls :func:`settle` first. This module also
runs on the hosts.
"""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Iterator

_thread = threading.local()


@contextlib.contextmanager
def holding_back(finish: Callable[[], None] | None) -> Iterator[None]:
    """Within the block, make :func:`settle` call ``finish`` in this thread."""
    outer, _thread.finish = getattr(_thread, "finish", None), finish
    try:
        yield
    finally:
        _thread.finish = outer


def ignored() -> contextlib.AbstractContextManager[None]:
    """Within the block, make :func:`settle` do nothing. This is for opening the channel that the work needs."""
    return holding_back(None)


def settle() -> None:
    """Finish the work that this thread has held back, if any."""
    if finish := getattr(_thread, "finish", None):
        finish()
