"""Convert Kubernetes' protobuf encoding to its JSON form. Import this module lazily.

The descriptors come from release/kubernetes_schemas.py. Each field's ``json_name`` is its JSON name followed by rules.

To add a Kubernetes release, list it in ``release/kubernetes_schemas.py`` and run that module with ``./dev run python
-m``, which needs Go. The schemas' license is in NOTICE, next to this file.
"""

import base64
import functools
import gzip
import re
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from google.protobuf import descriptor_pool, message_factory
from google.protobuf.message import DecodeError, Message
from google.protobuf.unknown_fields import UnknownFieldSet

from requorum.base.serialization import decoding
from requorum.base.user_input import input_files
from requorum.survey.kubernetes import keys
from requorum.survey.kubernetes.problems import Problem, Undecodable

DESCRIPTORS = Path(__file__).with_name("descriptors.pb.gz")
INLINE = "inline"
"""The field is an embedded struct, whose fields belong to the parent."""
OMIT_ZERO = "omitzero"
"""JSON omits the zero value. Go pointers lack this rule, because their zero was set on purpose."""
NULL = "null"
"""JSON has null if the field is absent."""
MAP = "map"
"""The field's entries form a JSON object."""
UNWRAP = "unwrap"
"""The message is only a wrapper for this list."""
_EPOCH = datetime.fromtimestamp(0, UTC).replace(tzinfo=None)


def _time(message: Any, precision: str) -> str | None:
    if not message.ListFields():
        return None
    return (_EPOCH + timedelta(0, message.seconds, message.nanos // 1000)).isoformat(timespec=precision) + "Z"


def _embedded_json(raw: bytes) -> object:
    value = decoding.from_json(raw or b"null", object)
    input_files.check_depth(value)
    return value


CONVERTERS: dict[str, Callable[[Any], object]] = {
    "Time": lambda message: _time(message, "seconds"),
    "MicroTime": lambda message: _time(message, "microseconds"),
    "Quantity": lambda message: message.string or "0",
    "IntOrString": lambda message: message.strVal if message.type else message.intVal,
    "FieldsV1": lambda message: _embedded_json(message.Raw),
    "RawExtension": lambda message: _embedded_json(message.raw),
}
"""The types that have their own JSON form."""


def message_name(api_version: str, kind: str) -> str:
    """Return the name of a kind's descriptor."""
    return re.sub(r"\W", "_", f"kind/{api_version}/{kind}", flags=re.ASCII)


@functools.cache
def _pool() -> Any:
    pool: Any = descriptor_pool.DescriptorPool()
    pool.AddSerializedFile(gzip.decompress(DESCRIPTORS.read_bytes()))
    return pool


@functools.lru_cache(maxsize=1024)
def _message_class(name: str) -> Any:
    try:
        return message_factory.GetMessageClass(_pool().FindMessageTypeByName(name))
    except KeyError:
        return None


@functools.cache
def _tag(field: Any) -> tuple[str, frozenset[str]]:
    name, *rules = field.json_name.split(",")
    return name, frozenset(rules)


@functools.cache
def _with_rule(descriptor: Any, rule: str) -> list[str]:
    return [name for name, rules in map(_tag, descriptor.fields) if rule in rules]


def decode(value: bytes) -> tuple[dict[str, Any], tuple[Problem, ...]]:
    """Return the object in a value that starts with the protobuf marker, and what it lacks. Raises Undecodable."""
    problems: list[Problem] = []
    try:
        api_version, kind, message = _parse(value)
        fields = _convert(message, "", problems)
        if "metadata" not in fields:
            raise DecodeError
    except (DecodeError, OverflowError, *decoding.ERRORS):
        raise Undecodable("malformed", "the value is not a valid Kubernetes protobuf object") from None
    return {"apiVersion": api_version, "kind": kind, **fields}, tuple(dict.fromkeys(problems))


def _convert(message: Any, path: str, problems: list[Problem]) -> Any:
    unknown_fields: Any = UnknownFieldSet(message)
    for unknown in unknown_fields:
        text = f"unknown field number {unknown.field_number} in {path[1:] or 'the object'} is left out"
        problems.append(Problem("unknown-field", text))
    descriptor = message.DESCRIPTOR
    if converter := CONVERTERS.get(descriptor.name):
        special = converter(message)
        return special.decode() if isinstance(special, bytes) else special
    result: dict[str, Any] = {}
    for field, stored in message.ListFields():
        name, rules = _tag(field)
        value = _convert_value(field, stored, path if INLINE in rules else f"{path}.{name}", problems)
        if INLINE in rules:
            result.update(value)
        elif MAP in rules:
            result[name] = {entry.get("key", ""): entry.get("value") for entry in value}
        elif value or OMIT_ZERO not in rules:
            result[name] = value
    for name in _with_rule(descriptor, NULL):
        result.setdefault(name, None)
    return result.get("items") if _with_rule(descriptor, UNWRAP) else result


def _convert_value(field: Any, value: Any, path: str, problems: list[Problem]) -> Any:
    if isinstance(value, (str, int, float)):
        return value
    if isinstance(value, Message):
        return _convert(value, path, problems)
    if not isinstance(value, bytes):
        return [_convert_value(field, item, path, problems) for item in value]
    if field.type == field.TYPE_BYTES:
        return base64.b64encode(value).decode()
    problems.append(Problem("malformed", f"invalid UTF-8 in {path[1:]} is replaced"))
    return value.decode(errors="replace")


def is_malformed(value: bytes) -> bool:
    """Return whether a value that starts with the protobuf marker cannot be parsed. An unknown kind does not count."""
    try:
        _parse(value)
    except DecodeError:
        return True
    except Undecodable:
        pass
    return False


def _parse(value: bytes) -> tuple[str, str, Message]:
    """Return a value's apiVersion, kind and message. Raises DecodeError, or Undecodable for an unknown format."""
    envelope = _message_class("Unknown").FromString(value.removeprefix(keys.PROTOBUF))
    api_version, kind = envelope.typeMeta.apiVersion, envelope.typeMeta.kind
    if not re.fullmatch(r"[\w./-]{1,300} \w{1,63}", f"{api_version} {kind}") or len(UnknownFieldSet(envelope)):
        raise DecodeError
    if envelope.contentEncoding or envelope.contentType not in ("", "application/vnd.kubernetes.protobuf"):
        raise Undecodable("unknown-encoding", "the value's envelope declares an unsupported encoding")
    if not (message_class := _message_class(message_name(api_version, kind))):
        raise Undecodable("unknown-kind", f"this version of requorum has no schema for {kind} in {api_version}")
    return api_version, kind, message_class.FromString(envelope.raw)


def as_version(obj: dict[str, Any], api_version: str) -> dict[str, Any] | None:
    """Return an object in another version of its kind, or None if that version lacks a field that the object sets."""
    if not (message_class := _message_class(message_name(api_version, obj["kind"]))):
        return None
    fields = {name: value for name, value in obj.items() if name not in ("apiVersion", "kind")}
    try:
        return {"apiVersion": api_version, "kind": obj["kind"], **_fit(fields, message_class.DESCRIPTOR)}
    except KeyError:
        return None


def _fit(value: Any, descriptor: Any) -> Any:
    """Return ``value`` without its null fields. Raises KeyError if ``descriptor`` lacks any other field."""
    if isinstance(value, list):
        return [_fit(item, descriptor) for item in value]
    if not isinstance(value, dict) or (descriptor and descriptor.name in CONVERTERS):
        return value
    fields, result = _json_fields(descriptor) if descriptor else {}, {}
    for name, child in value.items():
        if isinstance(child, dict) and MAP in _tag(fields[name])[1]:
            item_type = fields[name].message_type.fields_by_name["value"].message_type
            result[name] = {key: _fit(item, item_type) for key, item in child.items()}
        elif child is not None:
            result[name] = _fit(child, fields[name].message_type)
    return result


def _json_fields(descriptor: Any) -> dict[str, Any]:
    fields: dict[str, Any] = {}
    for field in descriptor.fields:
        name, rules = _tag(field)
        fields |= _json_fields(field.message_type) if INLINE in rules else {name: field}
    return fields
