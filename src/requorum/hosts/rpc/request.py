"""Send several calls to an agent in one request."""

import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import PurePath
from typing import Any

from requorum.base.errors import RequorumError
from requorum.hosts import trace
from requorum.hosts.rpc import sequence
from requorum.hosts.rpc.client import Channel
from requorum.hosts.timeouts import call_timeout, is_repeatable

_OF_A_PROCESS = re.compile(r"/proc/(?!sys/)")
_SLACK_SECONDS = 10.0
"""The host enforces each call's time limit. The request's own limit is longer, so that the host can name the call."""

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

    @property
    def seconds(self) -> float:
        """The call's time limit."""
        return call_timeout(self.function, self.kwargs.get("seconds"))


Request = Sequence[tuple[Call, str]]
"""Calls, each with what :func:`requorum.hosts.rpc.sequence.meets` expects of it before the next one runs."""


def send(channel: Channel, request: Request) -> list[Response]:
    """Return the responses, up to the first unexpected one. Raises ConnectionLost, also if a call times out."""
    calls = [call for call, _ in request]
    encoded = [
        (f"{call.function.__module__}:{call.function.__qualname__}", call.args, call.kwargs, call.seconds, expected)
        for call, expected in request
    ]
    with trace.together(channel.name, [(call.function, call.args) for call in calls]):
        responses: list[Response] = channel.call(sequence.run_calls, (encoded,), {}, _limit_of(calls))
    unmet = [not sequence.meets(response, expected) for response, (_, expected) in zip(responses, request)]
    if len(responses) != (unmet.index(True) + 1 if any(unmet) else len(request)):
        raise RequorumError(f"{channel.name}: the host sent a malformed response")
    if responses[-1] == sequence.TIMED_OUT:
        slow = calls[len(responses) - 1]
        raise channel.give_up(slow.function.__name__, slow.seconds)
    return responses


def _limit_of(calls: Sequence[Call]) -> tuple[str, float]:
    """Return the name and the time limit of a request. Reads of files are quick, so they share one limit."""
    of_files = max((call.seconds for call in calls if call.reads_a_file), default=0.0)
    name = " or ".join(dict.fromkeys(call.function.__name__ for call in calls))
    return name, of_files + sum(call.seconds for call in calls if not call.reads_a_file) + _SLACK_SECONDS
