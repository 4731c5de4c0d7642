"""Keep root shells open on a host without Python, to avoid a login and a sudo call for every script.

Each shell runs one script at a time and writes no files. A request consists of three lines (a random delimiter, the
input size and the command), followed by the input. A response consists of the output, the delimiter, the exit status,
the end of standard error, and the delimiter again.
"""

import contextlib
import io
import secrets
import shlex
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from typing import IO, Any

from requorum.base.errors import RequorumError
from requorum.base.shell import shell_scripts
from requorum.hosts import activity
from requorum.hosts.rpc import codec, validation
from requorum.hosts.rpc.client import ConnectionLost
from requorum.hosts.ssh import client
from requorum.hosts.ssh.client import Opener, Session

OPEN_SECONDS = 120.0
MIN_WAIT_SECONDS = 0.05
_END_SECONDS = 60.0
_ERROR_BYTES = 1 << 16
_ERROR_LINES = 50


class ScriptTimedOut(ConnectionLost):
    """A script timed out and may still be running on the host."""


class RootShells:
    """A thread-safe pool of root shells on one host.

    Opening a shell can be slow because of sudo. If all shells are busy, a call therefore waits for a free one before
    opening another. It waits no longer than the previous shell took to open.

    The ``tag`` callback returns a string that identifies the connection and its locks. Each script receives that string
    in ``REQUORUM_SESSION``.
    """

    def __init__(self, name: str, opener: Opener, tag: Callable[[], str] = str) -> None:
        self._name = name
        self._opener = opener
        self._tag = tag
        self._changed = threading.Condition()
        self._idle: list[Session] = []
        self._busy: set[Session] = set()
        self._opening = False
        self._wait_seconds = MIN_WAIT_SECONDS

    def run(self, script: str, args: Sequence[str], data: bytes, seconds: float) -> tuple[int, bytes, str]:
        """Run a script, and return its exit status, its output and the end of its standard error.

        Raises ScriptTimedOut after ``seconds``, ConnectionLost if the connection drops, and ProtocolError if the output
        is too large.
        """
        session = self._acquire()
        deadline = time.monotonic() + seconds
        timer = client.kill_after(session, seconds)
        response = None
        try:
            response = self._send(session, script, args, data).finish()
        finally:
            timer.cancel()
            timed_out = time.monotonic() >= deadline
            self._release(session, reusable=response is not None and not timed_out)
        if response is not None:
            return response
        if timed_out:
            raise ScriptTimedOut(f"{self._name}: a command timed out after {seconds:.0f} s", hosts=(self._name,))
        raise self._connection_error(session)

    @contextlib.contextmanager
    def read_from(self, path: str, offset: int) -> Iterator[IO[bytes]]:
        """Stream a file, starting at byte ``offset``. Raises RequorumError if the transfer fails."""
        session = self._acquire()
        response = None
        try:
            output = self._send(session, client.READ_FROM, [path, str(offset + 1)], b"")
            with io.BufferedReader(output) as stream:
                yield stream
            timer = client.kill_after(session, _END_SECONDS)
            try:
                with contextlib.suppress(codec.ProtocolError):
                    response = output.finish()
            finally:
                timer.cancel()
        finally:
            self._release(session, reusable=response is not None)
        status, _, errors = response or (255, b"", session.stderr_tail())
        if status:
            raise RequorumError(f"{self._name}: the transfer failed with status {status}: {errors[-300:]}")

    def prepare(self) -> None:
        """Ensure that an idle shell is available. Raises ConnectionLost if none can be opened."""
        self._release(self._acquire(), reusable=True)

    def close(self) -> None:
        """Close the idle shells now, and each busy shell when its script finishes. Later calls open new shells."""
        with self._changed:
            idle, self._idle = self._idle, []
            self._busy.clear()
            self._changed.notify_all()
        for session in idle:
            session.end()

    def _send(self, session: Session, script: str, args: Sequence[str], data: bytes) -> "_Response":
        mark = secrets.token_hex(16)
        command = shlex.join(["env", f"{client.TAG}={self._tag()}", "sh", "-c", script, "sh", *args])
        with contextlib.suppress(OSError):
            session.stdin.write(f"{mark}\n{len(data)}\n{client.as_line(command)}\n".encode() + data)
            session.stdin.flush()
        return _Response(session.stdout, mark.encode())

    def _acquire(self) -> Session:
        began = time.monotonic()
        with self._changed:
            while True:
                while self._idle:
                    session = self._idle.pop()
                    if session.process.poll() is None:
                        self._busy.add(session)
                        return session
                    session.end()
                remaining = began + self._wait_seconds - time.monotonic()
                if not self._opening and (remaining <= 0 or not self._busy):
                    break
                self._changed.wait(None if self._opening else remaining)
            self._opening = True
        try:
            return self._open()
        finally:
            with self._changed:
                self._opening = False
                self._changed.notify_all()

    def _open(self) -> Session:
        began = time.monotonic()
        session = self._opener(shell_scripts.load("hosts/shell/scripts/serve.sh"), [str(_ERROR_BYTES)])
        timer = client.kill_after(session, OPEN_SECONDS)
        ready = False
        try:
            with activity.waiting(self._name, lambda: "sudo"):
                ready = session.stdout.readline(4096) == b"ready\n"
        finally:
            timer.cancel()
            if not ready:
                session.discard()
        if not ready:
            raise self._connection_error(session)
        with self._changed:
            self._wait_seconds = max(time.monotonic() - began, MIN_WAIT_SECONDS)
            self._busy.add(session)
        return session

    def _release(self, session: Session, *, reusable: bool) -> None:
        with self._changed:
            keep = reusable and session in self._busy
            self._busy.discard(session)
            if keep:
                self._idle.append(session)
            self._changed.notify_all()
        if not keep:
            session.discard()

    def _connection_error(self, session: Session) -> ConnectionLost:
        return ConnectionLost(
            f"{self._name}: the connection dropped: {session.stderr_tail()[-200:]}", hosts=(self._name,)
        )


class _Response(io.RawIOBase):
    """A stream of one script's output, which ends at the response delimiter or when the connection drops."""

    def __init__(self, stream: Any, mark: bytes) -> None:
        self._stream = stream
        self._mark = mark
        self._received = bytearray()

    def readable(self) -> bool:
        return True

    def fileno(self) -> int:
        return int(self._stream.fileno())

    def readinto(self, buffer: Any, /) -> int:
        while (available := self._received.find(self._mark)) < 0:
            available = len(self._received) - len(self._mark)  # the rest may be the beginning of the mark
            if available > 0:
                break
            if not self._receive():
                return 0
        count = min(available, len(buffer))
        buffer[:count] = self._received[:count]
        del self._received[:count]
        return count

    def finish(self) -> tuple[int, bytes, str] | None:
        """Return the exit status, the unread output and standard error, or None if the response is incomplete."""
        received, size = self._received, len(self._mark)
        while not (received.endswith(self._mark) and (end := received.find(self._mark)) < len(received) - size):
            if len(received) > validation.MAX_BYTES + 2 * _ERROR_BYTES:
                raise codec.ProtocolError(validation.TOO_LARGE)
            if not self._receive():
                return None
        if end > validation.MAX_BYTES:
            raise codec.ProtocolError(validation.TOO_LARGE)
        status, _, errors = bytes(received[end + size : -size]).partition(b"\n")
        if not (status.isdigit() and len(status) <= 3):
            return None  # the script's parent was killed, so the outcome is unknown
        lines = errors.decode(errors="replace").strip().split("\n")
        return int(status), bytes(received[:end]), "\n".join(lines[-_ERROR_LINES:])

    def _receive(self) -> bool:
        block = self._stream.read1(1 << 20)
        self._received += block
        return bool(block)
