"""Send all calls of an action in one request, by going on with the results that they are expected to have.

The host runs the calls in order, and stops at the first other result. The action then starts again on this machine, and
gets the real results of the calls that have run. So a wrong guess costs one round trip, and changes nothing else.

Invariants:

1. The host runs a call only if every result that led to it was real.
2. No call runs twice, and each error is raised where its call was made.
3. Nothing leaves the thread on the strength of a guess. :func:`requorum.base.runtime.barrier.settle` ends the guessing.
"""

import threading
from collections.abc import Callable
from dataclasses import dataclass
from types import NoneType
from typing import Protocol, TypeVar

from requorum.base.runtime import barrier
from requorum.hosts.rpc import sequence, validation
from requorum.hosts.rpc.request import Call, Request, Response

T = TypeVar("T")
MAX_WRONG_GUESSES = 8
"""After these, an action waits for every result. Each start costs CPU time, and such a host is not in the usual state."""
_thread = threading.local()


class Link(Protocol):
    """The connection that a pipeline uses."""

    def send(self, request: Request) -> list[Response]:
        """Return the responses, up to the first unexpected one."""

    def last_response(self, call: Call) -> Response | None:
        """Return what a read of a file returned last, unless a later call is known to have changed the file."""

    def distrust(self, call: Call) -> None:
        """Note that a call may change the files that it names."""


class _Stop(BaseException):
    """Ends a pass through the action. It is no Exception, because the action must not handle it."""


@dataclass(slots=True)
class _Entry:
    call: Call
    expected: str = sequence.ANYTHING
    response: Response | None = None


class Pipeline:
    """One pass through an action. ``answered`` has the calls that earlier passes have run."""

    def __init__(self, link: Link, answered: list[_Entry], *, guesses: bool) -> None:
        self.link = link
        self.answered = answered
        self.failure: Exception | None = None
        self.next_guess: Response | None = None
        self.is_open = True
        self._guesses = guesses
        self._replays = answered[::-1]
        self._queue: list[_Entry] = []
        self._stopped = False

    def answer(self, call: Call) -> Response:
        """Return the response that a call has had, or will probably have."""
        guess, self.next_guess = self.next_guess, None
        if replayed := self._replay(call):
            return replayed
        guess = (self.link.last_response(call) or guess) if self._guesses else None
        if guess is not None:
            self._enqueue(call, sequence.digest(guess))
            return guess
        if validation.return_type(call.function) is NoneType:
            self._enqueue(call, sequence.SUCCESS)
            return {"ok": None}
        return self._response_to(self._enqueue(call, sequence.ANYTHING))

    def postpone(self, call: Call, decode: Callable[[Response], T]) -> Callable[[], T]:
        """Make a call that is expected to succeed, and return a function that waits for its result."""
        if replayed := self._replay(call):
            result = decode(replayed)  # an error is raised here, as it would be without a pipeline
            return lambda: result
        entry = self._enqueue(call, sequence.SUCCESS)
        return lambda: decode(self._response_to(entry))

    def close(self) -> None:
        """Send the queued calls. The rest of the action then waits for each result."""
        if self._replays and not self._stopped:
            self._start_over()
        self._flush()
        self.is_open = False

    def _replay(self, call: Call) -> Response | None:
        if self._stopped:
            raise _Stop  # the action is cleaning up after calls that may not have run
        if not self._replays:
            return None
        entry = self._replays.pop()
        if entry.call.key != call.key:
            self._start_over()
        return entry.response

    def _start_over(self) -> None:
        """Give up on an action that has made other calls this time. It is repeated as after a lost connection."""
        self.answered.clear()
        self.is_open, self._stopped = False, True
        raise _Stop

    def _enqueue(self, call: Call, expected: str) -> _Entry:
        if not call.is_repeatable:
            self.link.distrust(call)
        self._queue.append(_Entry(call, expected))
        return self._queue[-1]

    def _response_to(self, entry: _Entry) -> Response:
        if entry.response is None:
            self._flush()
        assert entry.response is not None
        return entry.response

    def _flush(self) -> None:
        if self._stopped:
            raise _Stop
        queue, self._queue = self._queue, []
        if not queue:
            return
        self._stopped = True
        try:
            responses = self.link.send([(entry.call, entry.expected) for entry in queue])
        except Exception as err:
            self.failure = err
            raise _Stop from err
        for entry, response in zip(queue, responses):
            entry.response = response
            self.answered.append(entry)
            if not sequence.meets(response, entry.expected):
                raise _Stop
        self._stopped = False


def current(link: Link) -> Pipeline | None:
    """Return this thread's open pipeline to ``link``. One to another host is closed, so that the calls keep their order."""
    pipeline: Pipeline | None = getattr(_thread, "pipeline", None)
    if pipeline and pipeline.is_open and pipeline.link is link:
        return pipeline
    barrier.settle()
    return None


def run(link: Link, action: Callable[[], T]) -> T:
    """Return the result of ``action``, or raise its error."""
    if current(link):
        return action()
    answered: list[_Entry] = []
    wrong_guesses = 0
    while True:
        pipeline = Pipeline(link, answered, guesses=wrong_guesses < MAX_WRONG_GUESSES)
        try:
            return _pass_through(pipeline, action)
        except _Stop:
            wrong_guesses += 1
        if pipeline.failure:
            raise pipeline.failure
        if not pipeline.is_open:
            return action()


def _pass_through(pipeline: Pipeline, action: Callable[[], T]) -> T:
    outer, _thread.pipeline = getattr(_thread, "pipeline", None), pipeline
    try:
        with barrier.holding_back(pipeline.close):
            try:
                result = action()
            except Exception:
                pipeline.close()  # the error may follow from a wrong guess, or come after another one
                raise
            pipeline.close()
            return result
    finally:
        _thread.pipeline = outer
