"""Encode the arguments, results and errors of remote calls as JSON.

Results are untrusted, so they carry no type tags and are decoded according to the function's return annotation.
Arguments are trusted. They need type tags because Python 3.8 on a host cannot evaluate modern annotations. This module
also runs on the hosts.
"""

from __future__ import annotations

import base64
import dataclasses
import errno
import importlib
import os
from pathlib import Path
from typing import Any, get_args

from requorum.base.errors import RequorumError
from requorum.etcd.faults import EtcdFileError, FileErrorCode
from requorum.hosts.system import commands


class ProtocolError(Exception):
    """A request or response violates the agent protocol, or the agent raised an unexpected error."""


def encode_arguments(value: Any) -> Any:
    """Convert a call's arguments to JSON values with type tags. Raises TypeError for an unsupported type."""
    if value is None or isinstance(value, (bool, int, float, str)):
        return value
    if isinstance(value, (list, tuple)):
        return {"list" if isinstance(value, list) else "tuple": [encode_arguments(item) for item in value]}
    if isinstance(value, (set, frozenset)):
        return {"set": [encode_arguments(item) for item in value]}
    if isinstance(value, dict):
        return {"dict": [[encode_arguments(key), encode_arguments(item)] for key, item in value.items()]}
    if isinstance(value, (bytes, bytearray, memoryview)):
        return {"bytes": base64.b64encode(value).decode()}
    if isinstance(value, os.PathLike):
        return {"path": os.fspath(value)}
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        kind = type(value)
        fields = {field.name: encode_arguments(getattr(value, field.name)) for field in dataclasses.fields(value)}
        return {"class": f"{kind.__module__}:{kind.__qualname__}", "fields": fields}
    raise TypeError(f"cannot send a value of type {type(value).__name__} to a host")


def decode_arguments(data: Any) -> Any:
    """Decode the output of :func:`encode_arguments`. This imports classes named in ``data``, which must be trusted."""
    if not isinstance(data, dict):
        return data
    if "class" in data:
        return resolve(data["class"])(**{name: decode_arguments(value) for name, value in data["fields"].items()})
    ((tag, content),) = data.items()
    if tag == "dict":
        return {decode_arguments(key): decode_arguments(value) for key, value in content}
    if tag == "bytes":
        return base64.b64decode(content)
    if tag == "path":
        return Path(content)
    return {"list": list, "tuple": tuple, "set": set}[tag](map(decode_arguments, content))


def resolve(name: str) -> Any:
    """Import a function or class of requorum, given as ``module:name``."""
    module, _, attribute = name.partition(":")
    if not module.startswith("requorum."):
        raise ProtocolError(f"{name} is not part of requorum")
    return getattr(importlib.import_module(module), attribute)


def encode_result(value: Any) -> Any:
    """Convert a call's result to plain JSON values. Raises TypeError for an unsupported type."""
    if value is None or isinstance(value, (int, float, str)):
        return value
    if isinstance(value, (list, tuple, set, frozenset)):
        return [encode_result(item) for item in value]
    if isinstance(value, dict) and all(isinstance(key, str) for key in value):
        return {key: encode_result(item) for key, item in value.items()}
    if isinstance(value, (bytes, bytearray, memoryview)):
        return base64.b64encode(value).decode()
    if dataclasses.is_dataclass(value):
        return {field.name: encode_result(getattr(value, field.name)) for field in dataclasses.fields(value)}
    if isinstance(value, os.PathLike):
        return os.fspath(value)
    raise TypeError(f"cannot return a value of type {type(value).__name__} from a host")


def encode_error(err: BaseException) -> dict[str, Any]:
    """Encode an exception on a host, so that :func:`raise_error` can raise it again on the operator's machine."""
    if isinstance(err, OSError):
        return {"os": [err.errno, err.strerror, _filename_text(err.filename), _filename_text(err.filename2)]}
    if isinstance(err, EtcdFileError):
        return {"file": [err.path, err.why, err.cause]}
    if isinstance(err, commands.ProgramError):
        return {"program": [type(err).__name__, list(err.argv), err.outcome, err.detail]}
    if isinstance(err, RequorumError):
        return {"ours": [err.message, err.advice.text, err.changed, _underlying_errno(err)]}
    return {"other": f"{type(err).__name__}: {err}"}


def _underlying_errno(err: BaseException | None) -> int | None:
    """Return the errno that caused ``err``, or None. It is sent separately because ``__cause__`` is not serialized."""
    while err is not None and not isinstance(err, OSError):
        if isinstance(err, commands.ProgramError) and commands.reports_denied(err.detail):
            return errno.EACCES
        err = err.__cause__
    return None if err is None else err.errno


def _filename_text(name: Any) -> str | None:
    return None if name is None else os.fsdecode(name) if isinstance(name, (bytes, os.PathLike)) else str(name)


def raise_error(data: Any) -> None:
    """Raise the exception that :func:`encode_error` encoded. Raises ProtocolError if ``data`` is not recognized."""
    try:
        err = _decode_error(*next(iter(data.items())))
    except (AttributeError, StopIteration, TypeError, ValueError, IndexError, OverflowError) as fault:
        raise ProtocolError("the host sent a malformed error response") from fault
    raise err


_MAX_ERROR_CHARS = 10_000
"""The maximum number of characters kept from each string in a host's error."""


def _decode_error(kind: str, payload: Any) -> Exception:
    if kind == "os":
        number, text, name, second_name = payload
        if number is None:
            return OSError(_truncate(text or name))
        return OSError(
            int(number), _truncate(text), name and _truncate(name), None, second_name and _truncate(second_name)
        )
    if kind == "program":
        name, argv, outcome, detail = payload
        error_types: list[type[commands.ProgramError]] = [
            commands.ProgramError,
            *commands.ProgramError.__subclasses__(),
        ]
        error_type = next((candidate for candidate in error_types if candidate.__name__ == name), commands.ProgramError)
        return _as_requorum_error(error_type, [_truncate(word) for word in argv], _truncate(outcome), _truncate(detail))
    if kind == "file":
        path, reason, code = map(_truncate, payload)
        return _as_requorum_error(EtcdFileError, path, reason, code if code in get_args(FileErrorCode) else "failed")
    if kind == "ours":
        message, hint, changed, number = payload
        err = RequorumError(_truncate(message), hint=_truncate(hint), changed=_truncate(changed))
        if isinstance(number, int):
            err.__cause__ = OSError(number, "")
        return err
    return ProtocolError(f"unexpected error on the host: {_truncate(payload)}")


def _as_requorum_error(kind: type[Exception], *args: Any) -> Exception:
    """Return an exception that inherits from both ``kind`` and RequorumError, so that callers can catch it as either."""
    error: Exception = type(kind.__name__, (kind, RequorumError), {})(*args)
    return error


def _truncate(text: Any) -> str:
    return str(text)[:_MAX_ERROR_CHARS]
