"""Send the calls to one agent in as few requests as the caller's blocks allow. ``hosts/batching.py`` has the rules."""

import contextlib
import re
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import PurePath
from types import NoneType
from typing import Any

from requorum.base.errors import RequorumError
from requorum.hosts import trace
from requorum.hosts.rpc import sequence, validation
from requorum.hosts.rpc.client import Channel
from requorum.hosts.timeouts import call_timeout, is_repeatable

MAX_AGE_SECONDS = 5.0
"""How long a result is reused. A loop that polls within a block therefore still sees a change."""
MAX_FILES = 100
MAX_FILE_CHARACTERS = 32768
"""The limits on the files that are read again unasked. They cover a member's settings and certificates."""
_OF_A_PROCESS = re.compile(r"/proc/(?!sys/)")
_SYSTEM_DIRECTORIES = ("/etc/", "/usr/", "/lib/")
"""A step reads only these unasked. It must get etcd stopped even if the data disk or another mount hangs."""

Response = dict[str, Any]


@dataclass(frozen=True, slots=True)
class Call:
    """A function with its arguments."""

    function: Callable[..., Any]
    args: tuple[Any, ...]
    kwargs: dict[str, Any]

    @property
    def key(self) -> tuple[object, str]:
        """A value that is equal for equal calls."""
        return self.function, repr((self.args, self.kwargs))

    @property
    def path(self) -> str:
        """The first argument, if that is a path."""
        return str(self.args[0]) if self.args and isinstance(self.args[0], PurePath | str) else ""

    @property
    def is_repeatable(self) -> bool:
        """Whether the result may be reused. A process's files are read twice to see whether it has exited."""
        return is_repeatable(self.function) and not _OF_A_PROCESS.match(self.path)

    @property
    def reads_a_file(self) -> bool:
        """Whether the call is a repeatable read of a path."""
        return self.is_repeatable and bool(self.path)


class _DeferredError(BaseException):
    """Carries a deferred call's error past the handlers of the later call that was sent with it."""


class Batcher:
    """The deferred calls and the remembered results of one connection. ``connect`` returns None without an agent."""

    def __init__(self, connect: Callable[[], Channel | None]) -> None:
        self._connect = connect
        self._thread = threading.local()
        self._lock = threading.Lock()
        self._blocks: list[bool] = []
        self._remembered: dict[object, tuple[float, Channel, Response]] = {}
        self._changes = 0
        self._files: dict[object, Call] = {}

    @contextlib.contextmanager
    def deferring(self) -> Iterator[None]:
        """Hold back this thread's calls that return nothing, until one that returns a result or the block's end."""
        if self._deferred is not None:
            yield
            return
        self._thread.deferred = []
        try:
            try:
                yield
            except Exception:
                self._send_deferred()  # without the block, they would have run, and their error would have come first
                raise
            self._send_deferred()
        except _DeferredError as carrier:
            raise carrier.args[0] from carrier.args[0].__cause__
        finally:
            self._thread.deferred = None

    @contextlib.contextmanager
    def remembering(self, *, read_only: bool) -> Iterator[None]:
        """Reuse the results of repeatable calls. Unless the block is ``read_only``, any other call discards them."""
        self.forget()
        self._blocks.append(read_only)
        try:
            yield
        finally:
            self._blocks.remove(read_only)
            self.forget()

    def forget(self) -> None:
        """Discard every result, including those that are on their way."""
        with self._lock:
            self._changes += 1
            self._remembered.clear()

    def read_ahead(self, calls: Sequence[Call]) -> None:
        """Make calls that change nothing in one request, and keep each result for its caller."""
        if self._blocks and (channel := self._connect()):
            missing = [call for call in calls if self._recall(channel, call, keep=True) is None]
            if missing:
                self._send(channel, missing, remember=missing)

    def call(self, channel: Channel, call: Call) -> Any:
        """Return the result of a call, or raise its error."""
        deferred = self._deferred
        if not deferred and (known := self._recall(channel, call, keep=call.is_repeatable)):
            return channel.result_of(call.function, known)
        if deferred is not None and validation.return_type(call.function) is NoneType:
            deferred.append(call)
            return None
        if self._blocks and call.is_repeatable:
            calls = [call, *(self._other_files(channel, call) if call.reads_a_file else ())]
            return channel.result_of(call.function, self._send(channel, calls, remember=calls)[0])
        with self._changing():
            if deferred:
                return channel.result_of(call.function, self._send(channel, [call])[0])
            return channel.call(call.function, call.args, call.kwargs)

    @property
    def _deferred(self) -> list[Call] | None:
        return getattr(self._thread, "deferred", None)

    @contextlib.contextmanager
    def _changing(self) -> Iterator[None]:
        """Discard what was read before or during a call that may change the host."""
        if not all(self._blocks):
            self.forget()
        try:
            yield
        finally:
            if not all(self._blocks):
                self.forget()

    def _recall(self, channel: Channel, call: Call, *, keep: bool) -> Response | None:
        if not self._remembered:
            return None
        with self._lock:
            found = self._remembered.get(call.key) if keep else self._remembered.pop(call.key, None)
        if found is None:
            return None
        read_at, read_through, response = found
        return response if read_through is channel and time.monotonic() < read_at + MAX_AGE_SECONDS else None

    def _other_files(self, channel: Channel, asked: Call) -> list[Call]:
        """Return the earlier reads of files whose results are gone. Whoever needs one again usually needs the others."""
        with self._lock:
            others = [call for key, call in self._files.items() if key != asked.key]
        if not all(self._blocks):
            others = [call for call in others if call.path.startswith(_SYSTEM_DIRECTORIES)]
        return [call for call in others if self._deferred or self._recall(channel, call, keep=True) is None]

    def _send_deferred(self) -> None:
        if self._deferred and (channel := self._connect()):
            self._send(channel, [])

    def _send(self, channel: Channel, calls: Sequence[Call], remember: Sequence[Call] = ()) -> list[Response]:
        """Send the deferred calls, and then ``calls``. Return the responses to the latter."""
        deferred = self._deferred or []
        if deferred:
            self._thread.deferred = []
            self.forget()
        changes, every = self._changes, [*deferred, *calls]
        encoded = [(f"{it.function.__module__}:{it.function.__qualname__}", it.args, it.kwargs) for it in every]
        try:
            with trace.together(channel.name, [(call.function, call.args) for call in every]):
                responses = channel.call(sequence.run_calls, (encoded, len(deferred)), {}, _limit_of(every))
            for call, response in zip(deferred, responses):
                channel.result_of(call.function, response)
            if len(responses) != len(every):
                raise RequorumError(f"{channel.name}: the host sent a malformed response")
        except Exception as err:
            if deferred:
                raise _DeferredError(err) from err
            raise
        answers: list[Response] = responses[len(deferred) :]
        if deferred:  # another thread may have read a file before these calls changed it
            self.forget()
            changes += 1
        self._store(channel, changes, list(zip(remember, answers)))
        return answers

    def _store(self, channel: Channel, changes: int, results: Sequence[tuple[Call, Response]]) -> None:
        with self._lock:
            for call, response in results if changes == self._changes else ():
                self._remembered[call.key] = (time.monotonic(), channel, response)
                is_small = len(str(response)) <= MAX_FILE_CHARACTERS
                if call.reads_a_file and is_small and len(self._files) < MAX_FILES:
                    self._files[call.key] = call
                elif not is_small:
                    self._files.pop(call.key, None)


def _limit_of(calls: Sequence[Call]) -> tuple[str, float]:
    """Return the name and the time limit of a request. Reads of files are quick, so they share one limit."""
    limits = [(call, call_timeout(call.function, call.kwargs.get("seconds"))) for call in calls]
    of_files = max((seconds for call, seconds in limits if call.reads_a_file), default=0.0)
    name = " or ".join(dict.fromkeys(call.function.__name__ for call in calls))
    return name, of_files + sum(seconds for call, seconds in limits if not call.reads_a_file)
