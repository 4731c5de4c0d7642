"""What a host answers is what was asked for, and no more than this machine can hold.

An agent is our own code, but whoever has taken over its host may say anything in its place. So an answer is bounded before it is
read, and every value in it has the type that the function promises: what is made of it here never meets another.
"""

import functools
import typing
from collections.abc import Callable
from typing import IO, Any

from requorum.hosts.rpc.codec import WireFault

MOST_BYTES = 64 << 20
"""The largest that are meant to come are the hashes of a db's keys, 11 bytes for each: of six million."""
MOST_VALUES = 4_000_000
"""Small values take some hundred times the room in memory that they took on the way."""
TOO_MUCH = "it answers with more than it can have to say"


def read_line(stream: IO[bytes]) -> bytes:
    """The next answer, empty at the end; raises WireFault for one that is too large."""
    line = stream.readline(MOST_BYTES + 1)
    if len(line) > MOST_BYTES or sum(map(line.count, (b",", b"[", b"{"))) > MOST_VALUES:
        raise WireFault(TOO_MUCH)
    return line


def read_all(stream: IO[bytes]) -> bytes:
    """All that a program says; raises WireFault where that is too much."""
    raw = stream.read(MOST_BYTES + 1)
    if len(raw) > MOST_BYTES:
        raise WireFault(TOO_MUCH)
    return raw


def decode_result(function: Callable[..., Any], data: Any) -> Any:
    """Decode a host's result as the return type of ``function``. Raises ProtocolError if it does not match."""
    from requorum import decoding  # importing msgspec at the top would delay the ssh logins

    shape = _return_type(function)
    try:
        return decoding.build(data, shape)
    except decoding.ERRORS as err:
        raise WireFault(f"invalid response: {str(err)[:200]}") from err


@functools.cache
def _return_type(function: Callable[..., Any]) -> Any:
    return typing.get_type_hints(function).get("return", Any)
