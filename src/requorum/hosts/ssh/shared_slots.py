"""Limit the concurrent ssh logins to each bastion across processes.

A slot is a lock on a file, so the kernel frees the slots of a killed process.
"""

import contextlib
import fcntl
import math
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import IO

from requorum.hosts.ssh import config
from requorum.hosts.ssh.address import Address
from requorum.hosts.system import files
from requorum.polling import attempts
from requorum.state import file_key, state_directory

_POLL_SECONDS = 0.03


@dataclass(slots=True, kw_only=True)
class SharedSlots:
    """The login slots of all processes that use one state directory.

    - ``limit``: the slots for each bastion, and for each host without one; 0 turns the limit off
    - ``hold_seconds``: the longest that a login keeps its slot. By then it has usually passed the bastion and is
      waiting for a dead host, which must not delay other clusters.
    """

    limit: int = 0
    hold_seconds: float = 3.0

    @contextlib.contextmanager
    def hold(self, address: Address, deadline: float = math.inf) -> Iterator[None]:
        """Wait for a slot, and hold it during the block. Raises TimeoutError at the monotonic ``deadline``."""
        with contextlib.ExitStack() as cleanup:
            if self.limit and (slot := self._acquire(config.first_hop(address), deadline)):
                cleanup.enter_context(slot)
                cleanup.callback(fcntl.flock, slot, fcntl.LOCK_UN)  # a forked reader may share the descriptor
                expiry = threading.Timer(self.hold_seconds, fcntl.flock, [slot, fcntl.LOCK_UN])
                expiry.daemon = True
                expiry.start()
                cleanup.callback(expiry.join)
                cleanup.callback(expiry.cancel)
            yield

    def _acquire(self, server: str, deadline: float) -> IO[bytes] | None:
        """Return a locked file, or None if the state directory is unusable, which must not prevent a login."""
        directory, key = state_directory() / "logins", file_key(server)
        try:
            files.make_dir(directory)
            for _ in attempts(deadline - time.monotonic(), _POLL_SECONDS):
                for number in range(self.limit):
                    with contextlib.suppress(BlockingIOError):
                        return _lock(directory / f"{key}.{number}")
        except OSError:
            return None
        raise TimeoutError("timed out waiting to start the ssh login")


def _lock(path: Path) -> IO[bytes]:
    with contextlib.ExitStack() as cleanup:
        file = cleanup.enter_context(path.open("ab"))
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        cleanup.pop_all()
        return file


SLOTS = SharedSlots()
"""This process's setting. Only a fleet's workers set a limit."""
