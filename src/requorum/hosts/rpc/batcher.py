"""Send the calls to one agent in as few requests as the caller's blocks allow. ``hosts/batching.py`` has the rules."""

import contextlib
import threading
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import PurePath
from typing import Any

from requorum.base.errors import RequorumError
from requorum.hosts.rpc import pipeline, request
from requorum.hosts.rpc.client import Channel
from requorum.hosts.rpc.request import Call, Request, Response
from requorum.hosts.rpc.sequence import ANYTHING, meets

MAX_AGE_SECONDS = 5.0
"""How long a result is reused. A loop that polls within a block therefore still sees a change."""
MAX_AGE_SHARE = 1 / 30
"""A slow call, such as the read of a whole db, is worth keeping for this share of its time limit."""
MAX_FILES = 200
MAX_FILE_CHARACTERS = 32768
"""The limits on the files that are kept between blocks. They cover a member's settings and certificates."""
_SYSTEM_DIRECTORIES = ("/etc/", "/usr/", "/lib/")
"""Only these are read unasked. A run must get etcd stopped even if the data disk or another mount hangs."""


class Batcher:
    """What one connection has read. ``connect`` returns None if the host has no agent.

    - ``_remembered``: the results that a block may use without asking the host
    - ``_files``: the last response to each read of a file, or None if it is outdated. It is only a guess.
    """

    def __init__(self, connect: Callable[[], Channel | None]) -> None:
        self._connect = connect
        self._lock = threading.Lock()
        self._blocks = 0
        self._remembered: dict[object, tuple[float, Channel, Response]] = {}
        self._changes = 0
        self._files: dict[object, tuple[Call, Response | None]] = {}

    @property
    def is_remembering(self) -> bool:
        """Whether a result that is read now can be used later."""
        return bool(self._blocks) and not pipeline.current(self) and self._connect() is not None

    @contextlib.contextmanager
    def remembering(self) -> Iterator[None]:
        """Reuse the results of repeatable calls."""
        self._count_block(1)
        try:
            yield
        finally:
            self._count_block(-1)

    def _count_block(self, change: int) -> None:
        with self._lock:
            self._blocks += change
            is_outermost = self._blocks == (change > 0)
        if is_outermost:
            self.forget()

    def forget(self) -> None:
        """Discard every result, including those that are on their way."""
        with self._lock:
            self._changes += 1
            self._remembered.clear()

    def read_ahead(self, calls: Request) -> None:
        """Make calls that change nothing in one request, and keep each result for its caller."""
        if self.is_remembering and (channel := self._connect()):
            missing = [it for it in calls if it[1] != ANYTHING or self._recall(channel, it[0], keep=True) is None]
            if missing:
                self._read(channel, missing)

    def remember(self, call: Call, response: Response) -> None:
        """Keep the response that a call would have had, because another call has just read the same."""
        if self.is_remembering and (channel := self._connect()):
            self._store(channel, self._changes, [(call, response)])

    def call(self, channel: Channel, call: Call) -> Any:
        """Return the result of a call, or raise its error."""
        if open_pipeline := pipeline.current(self):
            return channel.result_of(call.function, open_pipeline.answer(call))
        if known := self._recall(channel, call, keep=call.is_repeatable):
            return channel.result_of(call.function, known)
        if call.reads_a_file or (self._blocks and call.is_repeatable):
            calls = [call, *self._other_files(channel, call)]
            return channel.result_of(call.function, self._read(channel, [(it, ANYTHING) for it in calls])[0])
        self.distrust(call)
        return channel.call(call.function, call.args, call.kwargs)

    def postpone(self, open_pipeline: pipeline.Pipeline, call: Call) -> Callable[[], Any]:
        """Add a call to a pipeline, and return a getter for its result. Raises the call's error if that is known."""
        return open_pipeline.postpone(call, partial(self._channel().result_of, call.function))

    def send(self, calls: Request) -> list[Response]:
        """Send the calls of a pipeline. If it waits for a file, it gets the other outdated ones too, as later guesses."""
        channel = self._channel()
        last, expected = calls[-1]
        outdated = []
        if last.reads_a_file and expected == ANYTHING:
            outdated = [(call, ANYTHING) for call, response in self._system_files(last) if response is None]
        responses = request.send(channel, [*calls, *outdated])
        for (call, expected), response in zip([*calls, *outdated], responses):
            if expected == ANYTHING or not meets(response, expected):  # no later call has changed these
                self.presume(call, response)
        return responses[: len(calls)]

    def last_response(self, call: Call) -> Response | None:
        """Return what a read of a file returned last, unless a later call is known to have changed the file."""
        return self._files.get(call.key, (call, None))[1] if call.reads_a_file else None

    def distrust(self, call: Call) -> None:
        """Stop guessing the content of the files that a call names. That only saves a wrong guess."""
        named = [argument for argument in call.args if isinstance(argument, PurePath)]
        paths = {str(path) for argument in named for path in (argument, argument.parent)}
        with self._lock:
            for key, (read, _) in self._files.items():
                if read.path in paths:
                    self._files[key] = (read, None)

    def _channel(self) -> Channel:
        if (channel := self._connect()) is None:
            raise RequorumError("the host's agent could not be started again")
        return channel

    def _recall(self, channel: Channel, call: Call, *, keep: bool) -> Response | None:
        if not self._remembered:
            return None
        with self._lock:
            found = self._remembered.get(call.key) if keep else self._remembered.pop(call.key, None)
        if found is None:
            return None
        read_at, read_through, response = found
        max_age = max(MAX_AGE_SECONDS, call.seconds * MAX_AGE_SHARE)
        return response if read_through is channel and time.monotonic() < read_at + max_age else None

    def _system_files(self, asked: Call) -> list[tuple[Call, Response | None]]:
        with self._lock:
            others = [entry for key, entry in self._files.items() if key != asked.key]
        return [(call, response) for call, response in others if call.path.startswith(_SYSTEM_DIRECTORIES)]

    def _other_files(self, channel: Channel, asked: Call) -> list[Call]:
        """Return the earlier reads of files whose results are gone. Whoever needs one again usually needs the others."""
        if not (self._blocks and asked.reads_a_file):
            return []
        return [call for call, _ in self._system_files(asked) if self._recall(channel, call, keep=True) is None]

    def _read(self, channel: Channel, calls: Request) -> list[Response]:
        changes = self._changes
        responses = request.send(channel, calls)
        self._store(channel, changes, [(call, response) for (call, _), response in zip(calls, responses)])
        return responses

    def _store(self, channel: Channel, changes: int, results: list[tuple[Call, Response]]) -> None:
        for call, response in results:
            if self._blocks or call.key in self._files:  # other reads, such as those of a backup's keys, are not kept
                self.presume(call, response)
            with self._lock:
                if self._blocks and changes == self._changes:
                    self._remembered[call.key] = (time.monotonic(), channel, response)

    def presume(self, call: Call, response: Response) -> None:
        """Use a response as the guess for the next read of a file."""
        if not call.reads_a_file:
            return
        with self._lock:
            if len(str(response)) > MAX_FILE_CHARACTERS:
                self._files.pop(call.key, None)
            elif call.key in self._files or len(self._files) < MAX_FILES:
                self._files[call.key] = (call, response)
