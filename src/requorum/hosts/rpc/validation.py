"""Limit the size of a host's responses and check their types.

A compromised host can send arbitrary data. The size of each response is therefore checked before parsing, and the
result must match the return type of the function that was called.
"""

import functools
import typing
from collections.abc import Callable
from typing import IO, Any

from requorum.hosts.rpc.codec import ProtocolError

MAX_BYTES = 64 << 20
"""The maximum size of a response from a host.

The largest responses list a hash of every key in a db, at 11 bytes per key, so this allows six million keys.
"""
MAX_VALUES = 4_000_000
"""The maximum number of JSON values in a response. In memory, a value can be hundreds of times larger than its text."""
TOO_LARGE = "the response exceeds the size limit"


def read_line(stream: IO[bytes]) -> bytes:
    """Read the next response, or empty bytes at the end of the stream. Raises ProtocolError if it is too large."""
    line = stream.readline(MAX_BYTES + 1)
    if len(line) > MAX_BYTES or sum(map(line.count, (b",", b"[", b"{"))) > MAX_VALUES:
        raise ProtocolError(TOO_LARGE)
    return line


def read_all(stream: IO[bytes]) -> bytes:
    """Read a script's entire output. Raises ProtocolError if it is too large."""
    raw = stream.read(MAX_BYTES + 1)
    if len(raw) > MAX_BYTES:
        raise ProtocolError(TOO_LARGE)
    return raw


def decode_result(function: Callable[..., Any], data: Any) -> Any:
    """Decode a host's result as the return type of ``function``. Raises ProtocolError if it does not match."""
    from requorum.base.serialization import decoding  # importing msgspec at the top would delay the ssh logins

    shape = return_type(function)
    try:
        return decoding.build(data, shape)
    except decoding.ERRORS as err:
        raise ProtocolError(f"invalid response: {str(err)[:200]}") from err


@functools.cache
def return_type(function: Callable[..., Any]) -> Any:
    """Return the type of a host function's result."""
    return typing.get_type_hints(function).get("return", Any)
