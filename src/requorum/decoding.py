"""Values out of JSON, from any thread.

msgspec (seen in 0.22) publishes what it learns of a class before that is complete: a second thread that reads the same class for
the first time dies of a segmentation fault. It holds the GIL while it decodes, so taking turns costs nothing.
"""

import threading
from typing import Any, TypeVar

import msgspec

T = TypeVar("T")
_TURN = threading.RLock()


def from_json(raw: bytes | str, shape: type[T]) -> T:
    """``object`` stands for any shape. Raises msgspec.DecodeError, UnicodeDecodeError or RecursionError."""
    with _TURN:
        return msgspec.json.decode(raw, type=shape)


def from_builtins(data: Any, shape: type[T]) -> T:
    """The same of dicts and lists; raises msgspec.ValidationError."""
    with _TURN:
        return msgspec.convert(data, shape)
