"""Surveys (and what is made of them) out of JSON, on another machine perhaps.

msgspec writes every value, but reads no union of two dataclasses; ours are all "something, or why it is unknown", and
an :class:`~requorum.evidence.model.Unknown` is known by its keys. Values saved without codes get them here
(:mod:`requorum.legacy`).
"""

import dataclasses
import functools
import types
import typing
from pathlib import Path
from typing import Any, TypeVar

import msgspec

from requorum import decoding, input_files, legacy
from requorum.errors import UsageError
from requorum.evidence.model import Unknown

T = TypeVar("T")
_hints = functools.cache(typing.get_type_hints)


def _of_kind(data: Any, among: "list[Any]") -> Any:
    """Which of several dataclasses a value is of: the one whose ``kind`` it says."""
    for candidate in among:
        kind = _hints(candidate).get("kind")
        if isinstance(data, dict) and data.get("kind") in typing.get_args(kind):
            return candidate
    raise TypeError("a value of no known kind")


def decode(raw: bytes, kind: type[T]) -> T:
    """A value of a dataclass type from JSON; raises UsageError when it is none."""
    try:
        value = _build(decoding.from_json(raw, object), kind)
    except (msgspec.DecodeError, TypeError, ValueError, RecursionError) as err:
        raise UsageError(f"not a {kind.__name__}: {err}") from err
    assert isinstance(value, kind)
    return value


def load(path: Path, kind: type[T], *, wrapper: str = "") -> T:
    """Read a file that the operator saved; raises UsageError. The value may be inside a report, under the key ``wrapper``."""
    with input_files.parsing(path):
        text = input_files.decode(input_files.read(path))
        try:
            data = decoding.from_json(text, object)
            input_files.check_depth(data)
            value: T = _build(data.get(wrapper, data) if wrapper and isinstance(data, dict) else data, kind)
        except (RecursionError, input_files.OverLimit) as err:
            raise input_files.OverLimit(input_files.TOO_DEEP) from err
        except (msgspec.DecodeError, TypeError, ValueError) as err:
            raise UsageError(f"{path}: not a {kind.__name__.lower()}: {err}") from err
    return value


def _build(data: Any, kind: Any) -> Any:
    origin, args = typing.get_origin(kind), typing.get_args(kind)
    if origin in (types.UnionType, typing.Union):
        if Unknown in args and isinstance(data, dict) and set(data) - {"code"} == {"unknown"}:
            return _build(data, Unknown)
        if data is None and type(None) in args:
            return None
        others = [argument for argument in args if argument not in (Unknown, type(None))]
        return _build(data, others[0] if len(others) == 1 else _of_kind(data, others))
    if origin is tuple and isinstance(data, list):
        return tuple(_build(item, args[0]) for item in data)
    if isinstance(kind, type) and dataclasses.is_dataclass(kind):
        if not isinstance(data, dict):
            raise TypeError(f"expected an object for {kind.__name__}")
        data = legacy.upgrade(kind.__name__, data)
        hints = _hints(kind)
        known = {field.name for field in dataclasses.fields(kind)}
        return kind(**{name: _build(value, hints[name]) for name, value in data.items() if name in known})
    if origin is typing.Literal and legacy.UNSPECIFIED in args and isinstance(data, str) and data not in args:
        return legacy.UNSPECIFIED  # a code of a later version
    return decoding.from_builtins(data, kind)
