"""What a host answers is what was asked for, and no more than this machine can hold.

An agent is our own code, but whoever has taken over its host may say anything in its place. So an answer is bounded before it is
read, and every value in it has the type that the function promises: what is made of it here never meets another.
"""

import functools
import types
import typing
from collections.abc import Callable, Mapping, Sequence
from dataclasses import fields, is_dataclass
from pathlib import Path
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


def check(function: Callable[..., Any], value: Any) -> None:
    """Raise WireFault unless a value is what a function promises to return."""
    _check(value, _hints(function).get("return", Any))


@functools.cache
def _hints(kind: Any) -> dict[str, Any]:
    return typing.get_type_hints(kind)


def _check(value: Any, kind: Any) -> None:
    origin, args = typing.get_origin(kind), typing.get_args(kind)
    if kind is Any or isinstance(kind, typing.TypeVar):
        return
    if origin in (types.UnionType, typing.Union):
        _check_any(value, args)
    elif origin is typing.Literal:
        _must(value in args, value, kind)
    elif origin is tuple and args[-1:] != (Ellipsis,):
        _must(isinstance(value, tuple) and len(value) == len(args), value, kind)
        for item, its_kind in zip(value, args, strict=True):
            _check(item, its_kind)
    elif isinstance(origin, type) and issubclass(origin, Mapping):
        _must(isinstance(value, dict), value, kind)
        for name, item in value.items():
            _check(name, args[0])
            _check(item, args[1])
    elif origin is not None:
        _must(isinstance(value, origin) and not isinstance(value, str), value, kind)
        for item in value if args else ():
            _check(item, args[0])
    else:
        _check_plain(value, kind)


def _check_any(value: Any, kinds: Sequence[Any]) -> None:
    for kind in kinds:
        try:
            _check(value, kind)
        except WireFault:
            continue
        return
    raise WireFault(f"a {type(value).__name__} was not asked for")


def _check_plain(value: Any, kind: Any) -> None:
    if kind is None:
        kind = types.NoneType
    _must(isinstance(value, (int, float) if kind is float else Path if kind is Path else kind), value, kind)
    if isinstance(kind, type) and is_dataclass(kind):
        hints = _hints(kind)
        for field in fields(kind):
            _check(getattr(value, field.name), hints[field.name])


def _must(good: bool, value: Any, kind: Any) -> None:
    if not good:
        raise WireFault(f"a {type(value).__name__} in the place of {getattr(kind, '__name__', kind)}")
