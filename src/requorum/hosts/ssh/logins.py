"""Limit the number of concurrent ssh logins, and retry those that a server drops.

By default, sshd starts dropping connections at random once ten are unauthenticated (``MaxStartups 10:30:100``). The
operator's ssh_config may route any hosts through the same bastion, so one limit applies to all hosts.
"""

import contextlib
import fcntl
import math
import random
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import IO, TypeVar

from requorum.base.runtime.polling import attempts
from requorum.base.runtime.state import file_key, state_directory
from requorum.hosts.ssh import client, config
from requorum.hosts.ssh.address import Address
from requorum.hosts.ssh.client import LoginDropped, Session
from requorum.hosts.system import files

_SHARED_POLL_SECONDS = 0.03
T = TypeVar("T")
SLOTS = 8
RETRY_PAUSES = (0.1, 0.2, 0.4, 0.8, 1.5, 2.0, 2.0)
"""The mean pause before each retry, in seconds."""
MIN_OVERDUE_SECONDS = 0.25
_POLL_SECONDS = 0.02


class Limiter:
    """A first-come, first-served limit on concurrent ssh logins.

    A login that takes more than twice the typical time no longer counts toward the limit. Its host is probably down, so
    the login puts no load on any sshd and should not delay the others.
    """

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._queue: deque[threading.Event] = deque()
        self._started: dict[object, float] = {}
        self._slots = float(SLOTS)
        self._usual_seconds = 0.5

    @property
    def overdue_seconds(self) -> float:
        """The time after which an unfinished login no longer counts toward the concurrency limit.

        It is twice the usual duration of a login, within fixed bounds.
        """
        return min(max(2 * self._usual_seconds, MIN_OVERDUE_SECONDS), client.CONNECT_SECONDS)

    @contextlib.contextmanager
    def slot(self, deadline: float = math.inf) -> Iterator[None]:
        """Wait for a free login slot, and hold it during the block. Raises TimeoutError at the monotonic ``deadline``."""
        turn = threading.Event()
        with self._changed:
            self._queue.append(turn)
            self._queue[0].set()
        try:
            turn.wait()
            with self._changed:
                while time.monotonic() < deadline and self._in_use() >= int(self._slots):
                    self._changed.wait(_POLL_SECONDS)
                if time.monotonic() >= deadline:
                    raise TimeoutError("timed out waiting to start the ssh login")
                self._started[turn] = time.monotonic()
        finally:
            with self._changed:
                self._queue.remove(turn)
                if self._queue:
                    self._queue[0].set()
        try:
            yield
        finally:
            with self._changed:
                del self._started[turn]
                self._changed.notify()

    def record_success(self, seconds: float) -> None:
        """Record the duration of a successful login, and move the concurrency limit back toward its maximum."""
        with self._changed:
            self._usual_seconds += (seconds - self._usual_seconds) / 4
            self._slots = min(self._slots + 1 / SLOTS, SLOTS)

    def record_unreachable(self) -> None:
        """Record that a login could not reach its host's sshd.

        This slightly lowers :attr:`overdue_seconds`, so that queued logins start sooner when many hosts are down.
        """
        with self._changed:
            self._usual_seconds *= 0.95

    def record_overload(self) -> None:
        """Halve the concurrency limit after a server dropped a login because it had too many pending connections."""
        with self._changed:
            self._slots = max(self._slots / 2, 1)

    def _in_use(self) -> int:
        oldest = time.monotonic() - self.overdue_seconds
        return sum(began > oldest for began in self._started.values())


LIMITER = Limiter()


def start(address: Address, launch: Callable[[], Session], control: Path, deadline: float = math.inf) -> Session:
    """Start an ssh control master once the limit on concurrent logins allows it.

    The login is considered finished when ssh creates the socket ``control``.
    """
    with contextlib.ExitStack() as slot:
        slot.enter_context(SHARED_SLOTS.hold(address, deadline))
        slot.enter_context(LIMITER.slot(deadline))
        session = launch()
        threading.Thread(target=_await_login, args=(session, control, slot.pop_all()), daemon=True).start()
    return session


def _await_login(session: Session, control: Path, slot: contextlib.ExitStack) -> None:
    began = time.monotonic()
    with slot:
        while not (session.started or control.exists()):
            if session.process.poll() is not None:
                return
            time.sleep(max(_POLL_SECONDS, (time.monotonic() - began) / 10))
        LIMITER.record_success(time.monotonic() - began)


def retry_dropped(log_in: Callable[[], T], deadline: float = math.inf) -> T:
    """Call ``log_in``, and retry with backoff if it raises LoginDropped. This is safe because no command has run yet."""
    pauses = iter(RETRY_PAUSES)
    dropped = False
    while True:
        try:
            result = log_in()
        except client.CannotConnect:
            LIMITER.record_unreachable()
            raise
        except LoginDropped:
            pause = next(pauses, 0) * random.SystemRandom().uniform(0.5, 1.5)
            if not pause or time.monotonic() + pause >= deadline:
                raise
            dropped = True
            time.sleep(pause)
        else:
            # Only a later success proves overload: through a silent proxy, a dead host also looks like a dropped login.
            if dropped:
                LIMITER.record_overload()
            return result


@dataclass(slots=True, kw_only=True)
class SharedSlots:
    """The login slots of all processes that use one state directory.

    - ``limit``: the slots for each bastion, and for each host without one; 0 turns the limit off
    - ``hold_seconds``: the longest that a login keeps its slot. By then it has usually passed the bastion and is
      waiting for a dead host, which must not delay other clusters.

    A slot is a lock on a file, so the kernel frees the slots of a killed process.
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
            for _ in attempts(deadline - time.monotonic(), _SHARED_POLL_SECONDS):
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


SHARED_SLOTS = SharedSlots()
"""This process's setting. Only a fleet's workers set a limit."""
