"""Run several calls of one request on a host."""

from __future__ import annotations

import functools
import hashlib
import json
from collections.abc import Sequence
from typing import Any

from requorum.hosts.parallel import Task
from requorum.hosts.rpc import codec

ANYTHING, SUCCESS = "", "success"
"""What a call may be expected to return, besides the response with a given :func:`digest`."""
TIMED_OUT = {"timed_out": True}


def digest(response: dict[str, Any]) -> str:
    """Return the expectation that only ``response`` meets. A file's content then need not be sent back."""
    return hashlib.sha256(json.dumps(response, sort_keys=True).encode()).hexdigest()


def meets(response: dict[str, Any], expected: str) -> bool:
    """Return whether the calls after one with this response may run."""
    if expected == ANYTHING:
        return response != TIMED_OUT
    return "ok" in response if expected == SUCCESS else digest(response) == expected


def _answer(name: str, args: Sequence[Any], kwargs: dict[str, Any]) -> dict[str, Any]:
    try:
        return {"ok": codec.encode_result(codec.resolve(name)(*args, **kwargs))}
    except BaseException as err:
        return {"error": codec.encode_error(err)}


def run_calls(calls: Sequence[Any]) -> list[dict[str, Any]]:
    """Return the response to each call, in order. Stop after the first one that does not meet its expectation.

    Each call has its own time limit. One that exceeds it goes on, and so keeps the agent and its locks.
    """
    responses = []
    for name, args, kwargs, seconds, expected in calls:
        task = Task(functools.partial(_answer, name, args, kwargs))
        responses.append(task.result() if task.wait(seconds) else TIMED_OUT)
        if not meets(responses[-1], expected):
            break
    return responses
