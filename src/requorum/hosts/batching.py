"""Save round trips to a host. This changes only when calls are sent, and does nothing without a remote agent.

Code that changes a host runs :func:`pipelined`. Code that only reads, such as a survey, uses :func:`remembering`.

Invariants:

1. A thread's calls run in the order in which it made them, and none runs after an unexpected result of an earlier one.
2. No result is reused unverified outside its block, or after a reconnection.
"""

import contextlib
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Any, ParamSpec, TypeVar

from requorum.hosts import trace
from requorum.hosts.connection import Connection
from requorum.hosts.remote import RemoteConnection
from requorum.hosts.rpc import codec, pipeline, sequence
from requorum.hosts.rpc.request import Call, Response

P = ParamSpec("P")
T = TypeVar("T")


def has_agent(host: Connection) -> bool:
    """Return whether calls go to a remote agent."""
    return isinstance(host, RemoteConnection) and host.has_python


def pipelined(host: Connection, action: Callable[[], T]) -> T:
    """Run ``action``, and send its calls in as few requests as possible.

    A call waits for the host only if its result cannot be guessed. A call without a result is expected to succeed, a
    file to be as it was last read, and :func:`expect` supplies other guesses. After a wrong guess, ``action`` starts
    again with the real results. So it must be safe to repeat, and must act only through calls.
    """
    if isinstance(host, RemoteConnection) and host.has_python:
        return pipeline.run(host.batcher, action)
    return action()


def expect(usual: T | OSError, host: Connection, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> T:
    """Call a function. A pipeline goes on with its ``usual`` result or error, which the host then verifies."""
    if isinstance(host, RemoteConnection) and (open_pipeline := pipeline.current(host.batcher)):
        open_pipeline.next_guess = _response(usual)
    return host.call(function, *args, **kwargs)


def presume(host: Connection, read: "partial[T]", result: T) -> None:
    """Give pipelines a guess for the read of a file that the caller has just written."""
    if isinstance(host, RemoteConnection):
        host.batcher.presume(_as_call(read), _response(result))


def later(host: Connection, function: Callable[P, T], *args: P.args, **kwargs: P.kwargs) -> Callable[[], T]:
    """Call a function, and return a getter for its result. A pipeline goes on until that is used."""
    if isinstance(host, RemoteConnection) and (open_pipeline := pipeline.current(host.batcher)):
        with trace.call(host.name, function, args):
            return host.batcher.postpone(open_pipeline, Call(function, args, kwargs))
    result = host.call(function, *args, **kwargs)
    return lambda: result


@contextlib.contextmanager
def remembering(*hosts: Connection) -> Iterator[None]:
    """Read each file and unit once in a block that changes nothing.

    The first read also fetches the small files that earlier blocks have read, so a second survey needs one request.
    """
    with contextlib.ExitStack() as stack:
        for host in hosts:
            if isinstance(host, RemoteConnection):
                stack.enter_context(host.batcher.remembering())
        yield


def is_remembering(host: Connection) -> bool:
    """Return whether :func:`read_ahead` and :func:`remember` have an effect."""
    return isinstance(host, RemoteConnection) and host.batcher.is_remembering


@dataclass(frozen=True, slots=True)
class OnlyIf:
    """A call of :func:`read_ahead`. The later ones are made only if it returns ``result``."""

    call: "partial[Any]"
    result: object


def read_ahead(host: Connection, *calls: "partial[Any] | OnlyIf") -> None:
    """Within :func:`remembering`, make calls that change nothing in one request. Each result waits for its caller.

    A result that is not repeatable is used once. Raises Unreachable.
    """
    if not isinstance(host, RemoteConnection):
        return
    request = []
    for call in calls:
        if isinstance(call, OnlyIf):
            request.append((_as_call(call.call), sequence.digest(_response(call.result))))
        else:
            request.append((_as_call(call), sequence.ANYTHING))
    host.batcher.read_ahead(request)


def result_of(host: Connection, call: "partial[T]") -> T:
    """Make a call that is also passed to :func:`read_ahead`."""
    return host.call(call.func, *call.args, **call.keywords)


def remember(host: Connection, call: "partial[T]", result: T) -> None:
    """Within :func:`remembering`, keep the result of a call that another one has just made on the host."""
    if isinstance(host, RemoteConnection):
        host.batcher.remember(_as_call(call), _response(result))


def forget(*hosts: Connection) -> None:
    """Make the next reads of some hosts current."""
    for host in hosts:
        if isinstance(host, RemoteConnection):
            host.batcher.forget()


def _as_call(call: "partial[Any]") -> Call:
    return Call(call.func, call.args, call.keywords)


def _response(result: object) -> Response:
    return {"error": codec.encode_error(result)} if isinstance(result, OSError) else {"ok": codec.encode_result(result)}
