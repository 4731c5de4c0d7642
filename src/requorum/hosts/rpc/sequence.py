"""Run several calls of one request on a host."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from requorum.hosts.rpc import codec


def answer(name: str, args: Sequence[Any], kwargs: dict[str, Any]) -> dict[str, Any]:
    """Call a function, and return the response with its result or its error."""
    try:
        return {"ok": codec.encode_result(codec.resolve(name)(*args, **kwargs))}
    except BaseException as err:
        return {"error": codec.encode_error(err)}


def run_calls(calls: Sequence[Any], dependent: int) -> list[dict[str, Any]]:
    """Return the response to each call, in order. If one of the first ``dependent`` calls fails, no later one runs."""
    responses = []
    for name, args, kwargs in calls:
        responses.append(answer(name, args, kwargs))
        if "error" in responses[-1] and len(responses) <= dependent:
            break
    return responses
