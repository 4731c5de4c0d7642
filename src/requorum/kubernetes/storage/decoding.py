"""Decode a stored value into the form that ``kubectl get -o json`` prints."""

from dataclasses import dataclass
from typing import Any

from requorum import decoding, input_files
from requorum.kubernetes.storage import conversion, encryption, keys
from requorum.kubernetes.storage.problems import Problem, Undecodable


@dataclass(frozen=True)
class Decoded:
    """A decoded value. If ``object`` is None or incomplete, ``problems`` says why.

    The object includes Secret values. It has no resourceVersion, which is the key's mod revision.
    """

    name: keys.ObjectName | None
    object: dict[str, Any] | None
    problems: tuple[Problem, ...] = ()


def decode(key: bytes, value: bytes, keyring: encryption.Keyring | None = None) -> Decoded:
    """Decrypt and decode a value. Bad data is reported in the result, and raises nothing."""
    try:
        if value.startswith(keys.ENCRYPTED):
            value = encryption.decrypt(key, value, keyring)
        obj, problems = _decode_plaintext(value)
    except Undecodable as err:
        return Decoded(keys.parse(key, value), None, (err.problem,))
    conversion.to_served(obj)
    return Decoded(keys.parse(key, value), obj, problems)


def is_malformed(key: bytes, value: bytes) -> bool:
    """Return whether a value begins like a Kubernetes object, but is none. This is much faster than decoding it."""
    if value.startswith(keys.PROTOBUF):
        from requorum.kubernetes.storage import protobuf

        return protobuf.is_malformed(value)
    if not (value.startswith(b'{"') and key.startswith(b"/registry/") and keys.parse(key)):
        return False
    try:
        decoding.from_json(value, dict[str, Any])
    except decoding.ERRORS:
        return True
    return False


def _decode_plaintext(value: bytes) -> tuple[dict[str, Any], tuple[Problem, ...]]:
    if value.startswith(keys.PROTOBUF):
        from requorum.kubernetes.storage import protobuf

        return protobuf.decode(value)
    if value.startswith(keys.CBOR):
        raise Undecodable("unknown-encoding", "the value is stored as CBOR, which is not supported")
    if not value.startswith(b"{"):
        raise Undecodable("unknown-encoding", "the value is neither Kubernetes protobuf nor JSON")
    try:
        obj = decoding.from_json(value, dict[str, Any])
        input_files.check_depth(obj)
    except input_files.OverLimit as err:
        raise Undecodable("malformed", f"the value is {err.message}") from None
    except decoding.ERRORS:
        raise Undecodable("malformed", "the value is not valid JSON") from None
    if not keys.type_of(value) or not isinstance(obj.get("metadata"), dict):
        raise Undecodable("malformed", "the value is JSON, but lacks an apiVersion, a kind or metadata")
    return obj, ()
