"""Limit the concurrent ssh logins of this process, and retry those that a server drops.

By default sshd drops connections at random while ten are not yet authenticated (``MaxStartups 10:30:100``). Any two hosts
may share a bastion through the operator's ssh_config, so there is one limit for all hosts.
"""

import contextlib
import math
import random
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TypeVar

from requorum.hosts.ssh import client
from requorum.hosts.ssh.client import Dropped, Session

T = TypeVar("T")
SLOTS = 8
RETRY_PAUSES = (0.1, 0.2, 0.4, 0.8, 1.5, 2.0, 2.0)
"""The mean pause before each retry, in seconds."""
MIN_OVERDUE_SECONDS = 0.25
_POLL_SECONDS = 0.02


class Limiter:
    """Admits logins in order of arrival.

    A login gives up its slot when it is overdue, at twice the usual login time. It is then most likely waiting for a dead
    host, which occupies no sshd and must not delay the others.
    """

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._queue: deque[threading.Event] = deque()
        self._started: dict[object, float] = {}
        self._slots = float(SLOTS)
        self._usual_seconds = 0.5

    @property
    def overdue_seconds(self) -> float:
        """The age at which a login gives up its slot."""
        return min(max(2 * self._usual_seconds, MIN_OVERDUE_SECONDS), client.CONNECT_SECONDS)

    @contextlib.contextmanager
    def slot(self, deadline: float = math.inf) -> Iterator[None]:
        """Wait for a slot and hold it. Raises TimeoutError at ``deadline``, on the monotonic clock."""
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
                    raise TimeoutError("the time ran out before its login")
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

    def succeeded(self, seconds: float) -> None:
        """Record how long a login took, and slowly restore slots that were taken away."""
        with self._changed:
            self._usual_seconds += (seconds - self._usual_seconds) / 4
            self._slots = min(self._slots + 1 / SLOTS, SLOTS)

    def found_nothing(self) -> None:
        """Shorten the wait after a login that reached no sshd. While all hosts are off, no login time can be measured."""
        with self._changed:
            self._usual_seconds *= 0.95

    def overloaded(self) -> None:
        """Halve the slots: the server allows fewer logins, or has other users."""
        with self._changed:
            self._slots = max(self._slots / 2, 1)

    def _in_use(self) -> int:
        oldest = time.monotonic() - self.overdue_seconds
        return sum(began > oldest for began in self._started.values())


LIMITER = Limiter()


def start(launch: Callable[[], Session], control: Path, deadline: float = math.inf) -> Session:
    """Wait for a slot, then start a master session. The slot is freed when ssh has logged in and creates ``control``."""
    with contextlib.ExitStack() as held:
        held.enter_context(LIMITER.slot(deadline))
        session = launch()
        threading.Thread(target=_await_login, args=(session, control, held.pop_all()), daemon=True).start()
    return session


def _await_login(session: Session, control: Path, slot: contextlib.ExitStack) -> None:
    began = time.monotonic()
    with slot:
        while not (session.started or control.exists()):
            if session.process.poll() is not None:
                return
            time.sleep(max(_POLL_SECONDS, (time.monotonic() - began) / 10))
        LIMITER.succeeded(time.monotonic() - began)


def retrying(log_in: Callable[[], T], deadline: float = math.inf) -> T:
    """Call ``log_in`` again while it raises Dropped. Nothing has run on the host at that point, so this is safe."""
    pauses = iter(RETRY_PAUSES)
    dropped = False
    while True:
        try:
            result = log_in()
        except client.CannotConnect:
            LIMITER.found_nothing()
            raise
        except Dropped:
            pause = next(pauses, 0) * random.SystemRandom().uniform(0.5, 1.5)
            if not pause or time.monotonic() + pause >= deadline:
                raise
            dropped = True
            time.sleep(pause)
        else:
            if dropped:  # only now is it certain: behind a quiet proxy, a dead host looks like a dropped login
                LIMITER.overloaded()
            return result
