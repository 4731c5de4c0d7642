"""Encoding the arguments, results and errors of remote calls, and the fast KeyValue scanner."""

import json
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from requorum.base.errors import RequorumError
from requorum.etcd import messages, protowire
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.protowire import WireError
from requorum.hosts.rpc import codec, validation
from requorum.hosts.system import commands
from requorum.survey.evidence.model import IndexRange, Unknown

PLAIN = (
    st.none()
    | st.booleans()
    | st.integers()
    | st.text()
    | st.binary()
    | st.just(Path("/a b"))
    | st.just(IndexRange(first=1, last=2))
)
VALUES = st.recursive(
    PLAIN,
    lambda inner: (
        st.lists(inner, max_size=3)
        | st.lists(inner, max_size=3).map(tuple)
        | st.dictionaries(st.text(), inner, max_size=3)
        | st.builds(Unknown, unknown=st.text())
    ),
    max_leaves=8,
)
JSON = st.recursive(
    st.none() | st.integers() | st.text(),
    lambda inner: (
        st.lists(inner, max_size=3) | st.dictionaries(st.sampled_from(["list", "class", "fields", "dict", "x"]), inner)
    ),
    max_leaves=8,
)


@given(VALUES)
def test_arguments_round_trip_with_their_types(value: Any) -> None:
    decoded = codec.decode_arguments(json.loads(json.dumps(codec.encode_arguments(value))))
    assert decoded == value
    assert type(decoded) is type(value)


@pytest.mark.parametrize(
    "err",
    [
        FileNotFoundError(2, "No such file or directory", "/a"),
        OSError(28, "No space left on device"),
        EtcdFileError("/db", "is empty"),
        commands.TimedOut(["sleep", "1 2"], "timed out", "why"),
        RequorumError("what", hint="do", changed="nothing"),
    ],
)
def test_errors_round_trip_with_their_attributes(err: Exception) -> None:
    with pytest.raises(type(err)) as caught:
        codec.raise_error(json.loads(json.dumps(codec.encode_error(err))))
    assert str(caught.value) == str(err)
    assert vars(caught.value) == {**vars(caught.value), **vars(err)}


@given(JSON)
def test_arbitrary_error_data_raises_only_known_errors(data: Any) -> None:
    with pytest.raises((codec.ProtocolError, OSError, RequorumError, EtcdFileError, commands.ProgramError)):
        codec.raise_error(data)


RECORDS = st.tuples(
    st.binary(max_size=200),
    st.integers(0, 1 << 62),
    st.integers(0, 1 << 62),
    st.integers(0, 1 << 20),
    st.binary(max_size=300),
    st.integers(0, 1 << 62),
)


@given(RECORDS, st.binary(max_size=20))
def test_key_value_scanner_matches_the_decoder(record: tuple[bytes, int, int, int, bytes, int], padding: bytes) -> None:
    key, create, mod, version, value, lease = record
    raw = b"\x0a" + protowire.varint(len(key)) + key
    for tag, number in ((0x10, create), (0x18, mod), (0x20, version)):
        raw += bytes([tag]) + protowire.varint(number) if number else b""
    raw += b"\x2a" + protowire.varint(len(value)) + value if value else b""
    raw += b"\x30" + protowire.varint(lease) if lease else b""
    kv = messages.decode_key_value(raw)
    scanned = messages.scan_key_value(padding + raw + padding, len(padding), len(padding) + len(raw))
    assert scanned is not None
    first, last, *rest = scanned
    assert ((padding + raw)[first:last], *rest) == (kv.key, kv.mod_revision, kv.lease)


@given(st.binary(max_size=60))
def test_key_value_scanner_accepts_only_decodable_records(raw: bytes) -> None:
    scanned = messages.scan_key_value(raw, 0, len(raw))
    if scanned is None:
        return
    try:
        kv = messages.decode_key_value(raw)
    except WireError as err:
        raise AssertionError("the scanner accepted an invalid record") from err
    assert (raw[scanned[0] : scanned[1]], scanned[2], scanned[3]) == (kv.key, kv.mod_revision, kv.lease)


@pytest.mark.parametrize("name", ["os:system", "subprocess:Popen", "requorum.survey.evidence.model:IndexRange"])
def test_result_cannot_name_a_class_to_build(name: str) -> None:
    """Only the function's return type decides what is built. Type tags are accepted in arguments, never in results."""

    def function() -> IndexRange:
        raise NotImplementedError

    fields = {"first": 1, "last": 2}
    assert validation.decode_result(function, fields) == IndexRange(first=1, last=2)
    with pytest.raises(codec.ProtocolError):
        validation.decode_result(function, {"class": name, "fields": fields})
