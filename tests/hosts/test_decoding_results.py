"""A host's result is decoded by the function's return type, and by nothing that the host supplies."""

import contextlib
import dataclasses
import functools
import importlib
import json
import math
import re
import types
import typing
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

import requorum
from requorum.base.serialization import decoding
from requorum.hosts.rpc import bundle, codec, validation
from requorum.survey.evidence.model import IndexRange, Unknown

SCALARS = {
    str: "not UTF-8: \udcff",
    int: (1 << 64) - 1,
    float: math.inf,
    bool: True,
    bytes: b"\0\xff",
    Path: Path("/a b"),
    types.NoneType: None,
    Any: {"class": ["os:system", 1, None]},
}
JSON = st.recursive(
    st.none() | st.integers() | st.floats() | st.text(),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.sampled_from(["unknown", "code", "kind"]), inner),
    max_leaves=8,
)


@functools.cache
def remote_functions():
    """Return the functions in the bundle that the source passes to a connection's ``call``."""
    root = Path(requorum.__file__).parent
    called = set(re.findall(r"\.call[(,]\s*([\w.]+)", "".join(path.read_text() for path in root.rglob("*.py"))))
    functions = []
    for path in sorted(path for pattern in bundle.SENT for path in root.glob(pattern) if path.stem != "__init__"):
        module = importlib.import_module(".".join(path.relative_to(root.parent).with_suffix("").parts))
        functions += [value for name, value in vars(module).items() if f"{path.stem}.{name}" in called]
    return functions


def examples(shape):
    """Return values of a type that together use every variant of every union in it."""
    origin, args = typing.get_origin(shape), typing.get_args(shape)
    if origin in (types.UnionType, typing.Union):
        return [value for variant in args for value in examples(variant)]
    if origin is typing.Literal:
        return [args[0]]
    if origin is dict:
        return [{examples(args[0])[0]: value} for value in examples(args[1])]
    if origin is tuple and ... not in args:
        return rows(args)
    if origin:
        return [origin(), origin(examples(args[0]))]
    if dataclasses.is_dataclass(shape):
        hints = typing.get_type_hints(shape)
        return [shape(**dict(zip(hints, row, strict=True))) for row in rows(hints.values())]
    return [SCALARS[shape]]


def rows(shapes):
    columns = [examples(shape) for shape in shapes]
    return [tuple(column[row % len(column)] for column in columns) for row in range(max(map(len, columns)))]


def test_every_remote_return_type_survives_the_round_trip():
    assert len(remote_functions()) > 80
    for function in remote_functions():
        for value in examples(typing.get_type_hints(function)["return"]):
            data = json.loads(json.dumps(codec.encode_result(value)))
            assert validation.decode_result(function, data) == value, function


@given(JSON)
def test_arbitrary_json_raises_only_protocol_errors(data):
    for function in remote_functions():
        with contextlib.suppress(codec.ProtocolError):
            validation.decode_result(function, data)


@pytest.mark.parametrize(
    ("shape", "data"),
    [
        (int, "1"),
        (bool, 1),
        (str, None),
        (None, 0),
        (float, 10**400),
        (bytes, "not base64"),
        (Path, 1),
        (tuple[str, ...], "text"),
        (tuple[int, str], [1]),
        (tuple[int, str], [1, 2]),
        (dict[str, str], {"key": 1}),
        (IndexRange, {"first": 1}),
        (IndexRange, {"first": 1, "last": 2, "extra": 3}),
        (IndexRange, {"class": "subprocess:Popen", "fields": {}}),
        (IndexRange | None, {"unknown": "reason", "code": "denied"}),
        (IndexRange | Unknown, {"unknown": "reason", "code": "x" * 10_000}),
        (Any, functools.reduce(lambda inner, _: [inner], range(5000), [])),
    ],
    ids=lambda value: type(value).__name__,
)
def test_a_mismatched_result_is_rejected_with_a_short_message(shape, data):
    def function() -> shape: ...

    with pytest.raises(codec.ProtocolError) as caught:
        validation.decode_result(function, data)
    assert len(str(caught.value)) < 300


def test_saved_files_may_have_newer_fields_and_codes():
    data = [{"first": 1, "last": 2, "extra": 3}, {"unknown": "reason", "code": "newer"}]
    assert decoding.build(data, tuple[IndexRange | Unknown, ...], upgrade=True) == (
        IndexRange(first=1, last=2),
        Unknown(unknown="reason"),
    )
