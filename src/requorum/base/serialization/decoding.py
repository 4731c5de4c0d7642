"""Decode JSON into typed values, safely from any thread.

msgspec (as of 0.22) caches a class's type information before it is complete. If two threads decode the same class for
the first time, one can crash with a segmentation fault. A lock prevents this at no cost, because msgspec holds the GIL
while it decodes.
"""

import dataclasses
import functools
import threading
import types
import typing
from pathlib import Path
from typing import Any, TypeVar

import msgspec

from requorum.base.serialization import json_upgrade

T = TypeVar("T")

ERRORS = (msgspec.DecodeError, TypeError, ValueError, RecursionError)
"""The exceptions that this module raises for invalid input."""
_LOCK = threading.RLock()
_UNKNOWN_FIELDS = {"unknown", "code"}
"""The JSON fields of ``Unknown``, the placeholder for a value that the survey could not determine."""


def from_json(raw: bytes | str, shape: type[T]) -> T:
    """Parse JSON as the type ``shape``. Pass ``object`` to accept any value."""
    with _LOCK:
        return msgspec.json.decode(raw, type=shape)


def from_builtins(data: Any, shape: type[T]) -> T:
    """Convert parsed JSON to the type ``shape``. Raises msgspec.ValidationError if it does not match."""
    with _LOCK:
        return msgspec.convert(data, shape)


def build(data: Any, shape: Any, *, upgrade: bool = False) -> Any:
    """Convert parsed JSON to the type ``shape``. Unlike msgspec, this supports untagged unions of dataclasses.

    Only classes that occur in ``shape`` are instantiated, so ``data`` may be untrusted. Pass ``upgrade=True`` for a
    file that another version of requorum may have saved. Unknown fields are then ignored, missing reason codes are
    filled in, and unknown codes become "unspecified".
    """
    if type(data) is shape:
        return data
    if shape is Path and isinstance(data, str):
        return Path(data)
    if shape is int and isinstance(data, bool) and not upgrade:
        return data  # type checkers let a function return a bool as an int
    if shape is Any and isinstance(data, list | dict):  # descend anyway, so that excessive nesting fails here
        shape = list[Any] if isinstance(data, list) else dict[str, Any]
    origin, args = typing.get_origin(shape), typing.get_args(shape)
    if origin in (types.UnionType, typing.Union):
        return build(data, _select_variant(data, args), upgrade=upgrade)
    if origin in (tuple, list, set) and isinstance(data, list):
        shapes = args if origin is tuple and ... not in args else args[:1] * len(data)
        if len(shapes) != len(data):
            raise ValueError(f"expected {len(shapes)} items, got {len(data)}")
        return origin([build(item, shapes[position], upgrade=upgrade) for position, item in enumerate(data)])
    if origin is dict and isinstance(data, dict):
        return {build(key, args[0]): build(item, args[1], upgrade=upgrade) for key, item in data.items()}
    if origin is typing.Literal and isinstance(data, str):
        if data in args:
            return data
        if upgrade and json_upgrade.UNSPECIFIED in args:
            return json_upgrade.UNSPECIFIED
    if dataclasses.is_dataclass(shape):
        return _build_dataclass(data, shape, upgrade=upgrade)
    return from_builtins(data, shape)


def _build_dataclass(data: Any, shape: Any, *, upgrade: bool) -> Any:
    if not isinstance(data, dict):
        raise TypeError(f"expected an object for {shape.__name__}")
    fields = _field_types(shape)
    if upgrade:
        data = json_upgrade.upgrade(shape.__name__, data)
    elif data.keys() != fields.keys():
        raise TypeError(f"the fields do not match those of {shape.__name__}")
    return shape(**{name: build(item, fields[name], upgrade=upgrade) for name, item in data.items() if name in fields})


def _select_variant(data: Any, variants: tuple[Any, ...]) -> Any:
    """Return the type in the union ``variants`` that matches ``data``.

    None and the ``Unknown`` placeholder are recognized by their shape. If the union has several other types, the
    ``kind`` field of ``data`` selects one.
    """
    candidates = []
    for variant in variants:
        if variant is types.NoneType:
            if data is None:
                return variant
        elif _field_types(variant).keys() != _UNKNOWN_FIELDS:
            candidates.append(variant)
        elif isinstance(data, dict) and {*data, "code"} == _UNKNOWN_FIELDS:
            return variant
    if len(candidates) == 1:
        return candidates[0]
    for variant in candidates:
        if isinstance(data, dict) and data.get("kind") in typing.get_args(_field_types(variant).get("kind")):
            return variant
    raise TypeError("the 'kind' field is missing or has an unknown value")


@functools.cache
def _field_types(shape: Any) -> dict[str, Any]:
    if not dataclasses.is_dataclass(shape):
        return {}
    hints = typing.get_type_hints(shape)
    return {field.name: hints[field.name] for field in dataclasses.fields(shape)}
