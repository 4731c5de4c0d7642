"""Run requorum's agent at the other end of a session, and keep its locks across reconnections."""

import abc
import contextlib
import threading
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import IO, Any, ParamSpec, TypeVar

from requorum.base.errors import Locked
from requorum.base.runtime import barrier
from requorum.hosts import activity, trace
from requorum.hosts.credentials import Credentials
from requorum.hosts.rpc import bundle
from requorum.hosts.rpc.batcher import Batcher
from requorum.hosts.rpc.client import Channel, read_greeting
from requorum.hosts.rpc.request import Call
from requorum.hosts.ssh import client
from requorum.hosts.ssh.address import Address
from requorum.hosts.system import files, flock

P = ParamSpec("P")
T = TypeVar("T")
Notify = Callable[[str], object]
"""A callback that shows the operator a notice, such as which process requorum is waiting for."""

HELLO_SECONDS = 45.0
EARLIER_WORK = "unfinished work from an earlier connection"


def send_agent(session: client.Session) -> None:
    """Send the agent's code. Write errors are ignored, because reading the response reveals why the session ended."""
    raw = bundle.archive_bytes()
    with contextlib.suppress(OSError, ValueError):
        session.stdin.write(f"{len(raw)}\n".encode() + raw)
        session.stdin.flush()


class RemoteConnection(abc.ABC):
    """The part of a connection that does not depend on its transport. The agent starts on first use."""

    local = False
    credentials: Credentials | None = None

    def __init__(self, name: str, address: Address, notify: Notify) -> None:
        self.name = name
        self.address = address
        self._notify = notify
        self._lock = threading.Lock()
        self._channel: Channel | None = None
        self._locked_paths: list[str] = []
        self.owned_files: dict[Path, bytes] = {}
        """Lock files and their contents. A reconnection raises Locked if one of them has changed."""
        self.batcher = Batcher(self._agent)
        self.slow_crc = ""
        """The warning that the host's agent has no fast CRC-32C, or an empty string."""

    @abc.abstractmethod
    def _connect(self) -> object:
        """Connect if necessary, and return the channel to the agent."""

    @abc.abstractmethod
    def start_session(self, script: str, args: Sequence[str]) -> client.Session:
        """Start a script beside the agent, which must be connected."""

    def _agent(self) -> Channel | None:
        channel = self._connect()
        return channel if isinstance(channel, Channel) else None

    def call(self, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Run the function on the host, and wait for the result up to the function's time limit."""
        channel = self._connect()
        assert isinstance(channel, Channel)
        with trace.call(self.name, function, args):
            result: T = self.batcher.call(channel, Call(function, args, kwargs))
            return result

    def _greet(self, session: client.Session, stage: Callable[[], str], *, sent: bool) -> tuple[dict[str, Any], str]:
        """Send the agent unless it was ``sent``. Return its greeting, and the last line before that."""
        timer = client.kill_after(session, HELLO_SECONDS)
        try:
            with activity.waiting(self.name, stage):
                if not sent:
                    send_agent(session)
                hello, banner = read_greeting(session.stdout)
        finally:
            timer.cancel()
        if hello.get("slow_crc") and not self.slow_crc:
            self.slow_crc = bundle.slow_crc_warning(hello.get("cpu"))
            self._notify(f"warning: {self.name}: {self.slow_crc}")
        return hello, banner

    def _adopt_agent(self, session: client.Session) -> Channel:
        """Take the locks again through a new agent, and use it from now on."""
        channel = Channel(self.name, session)
        try:
            for path in self._locked_paths:
                self._hold_with_agent(channel, path)
            self._require_ownership(lambda path: channel.call(files.read_file, (path,), {}))
        except BaseException:
            channel.session.process.kill()  # unsafe to use without the locks; the next connection retries them
            channel.session.end()
            raise
        self._channel = channel
        return channel

    def _require_ownership(self, read: Callable[[Path], bytes]) -> None:
        for path, content in [*self.owned_files.items()]:
            with contextlib.suppress(FileNotFoundError):
                if read(path) == content:
                    continue
            raise Locked(f"{self.name}: the lock was taken over while the connection was down", code="lock-lost")

    def _hold_with_agent(self, channel: Channel, path: str) -> None:
        with activity.waiting(self.name, lambda: EARLIER_WORK):
            flock.wait(self.name, lambda: channel.call(flock.acquire, (path,), {}), self._notify)

    def _hold(self, path: str) -> None:
        with activity.waiting(self.name, lambda: EARLIER_WORK):
            flock.wait(self.name, lambda: self.call(flock.acquire, path), self._notify)

    def hold(self, path: str) -> None:
        """Lock ``path`` on the host, and reacquire the lock after every reconnection."""
        self._hold(path)
        if path not in self._locked_paths:
            self._locked_paths.append(path)

    def _reader(self, path: str, offset: int) -> contextlib.AbstractContextManager[IO[bytes]]:
        self._connect()
        return client.read_from(self.start_session, self.name, path, offset)

    @contextlib.contextmanager
    def read_from(self, path: str, offset: int) -> Iterator[IO[bytes]]:
        """Open a file on the host for reading, starting at byte ``offset``."""
        barrier.settle()
        reading = self._reader(path, offset)
        with activity.waiting(self.name, lambda: f"read {path}"), reading as stream:
            yield stream

    @contextlib.contextmanager
    def append_to(self, path: str) -> Iterator[IO[bytes]]:
        """Open a file on the host for appending."""
        barrier.settle()
        self._connect()
        with (
            activity.waiting(self.name, lambda: f"write {path}"),
            client.append_to(self.start_session, self.name, path) as stream,
        ):
            yield stream

    def close(self) -> None:
        """Stop the agent."""
        if self._channel is not None:
            self._channel.session.end()
            self._channel = None
