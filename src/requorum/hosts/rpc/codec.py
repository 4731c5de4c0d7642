"""Values on their way to a host and back, as JSON that names every type it is not sure of.

Never pickle: what a host answers must not be able to run anything here. A dataclass is only built when this package
defines it. Runs on the hosts too: Python 3.8, standard library only.
"""

from __future__ import annotations

import base64
import dataclasses
import errno
import importlib
import os
from pathlib import Path
from typing import Any, get_args

from requorum.errors import RequorumError
from requorum.etcdfiles.faults import EtcdFileError, FileErrorCode
from requorum.hosts.system import commands


class WireFault(Exception):
    """What arrived is no value of ours."""


def encode(value: Any) -> Any:
    """A value as JSON can carry it. Raises TypeError for one that cannot travel."""
    if value is None or isinstance(value, (bool, int, float, str)):
        return value
    if isinstance(value, (list, tuple)):
        return {"list" if isinstance(value, list) else "tuple": [encode(item) for item in value]}
    if isinstance(value, (set, frozenset)):
        return {"set": [encode(item) for item in value]}
    if isinstance(value, dict):
        return {"dict": [[encode(key), encode(item)] for key, item in value.items()]}
    if isinstance(value, (bytes, bytearray, memoryview)):
        return {"bytes": base64.b64encode(value).decode()}
    if isinstance(value, os.PathLike):
        return {"path": os.fspath(value)}
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        kind = type(value)
        fields = {field.name: encode(getattr(value, field.name)) for field in dataclasses.fields(value)}
        return {"class": f"{kind.__module__}:{kind.__qualname__}", "fields": fields}
    raise TypeError(f"a {type(value).__name__} cannot be sent to a host")


def decode(data: Any) -> Any:
    """The value out of what :func:`encode` made; raises WireFault for anything else."""
    if not isinstance(data, dict):
        if isinstance(data, list):
            raise WireFault("a bare list")
        return data
    try:
        return _decode(data)
    except (KeyError, ValueError, TypeError, AttributeError, ImportError, RecursionError) as err:
        raise WireFault(str(err)) from err


def _decode(data: dict[str, Any]) -> Any:
    if "class" in data:
        return _class_named(data["class"])(**{name: decode(value) for name, value in data["fields"].items()})
    (kind, content), *more = data.items()
    if more:
        raise WireFault("too many keys")
    if kind == "dict":
        return {decode(key): decode(value) for key, value in content}
    if kind == "bytes":
        return base64.b64decode(content, validate=True)
    if kind == "path":
        return Path(content)
    made = [decode(item) for item in content]
    return {"list": list, "tuple": tuple, "set": set}[kind](made)


def _class_named(name: str) -> Any:
    module, _, qualname = name.partition(":")
    if not module.startswith("requorum."):
        raise WireFault(f"{name} is none of ours")
    named = getattr(importlib.import_module(module), qualname)
    if not (isinstance(named, type) and dataclasses.is_dataclass(named) and named.__module__ == module):
        raise WireFault(f"{name} is no value")
    return named


def encode_error(err: BaseException) -> dict[str, Any]:
    """What went wrong on a host, so that :func:`raise_error` raises the same here."""
    if isinstance(err, OSError):
        return {"os": [err.errno, err.strerror, _text(err.filename), _text(err.filename2)]}
    if isinstance(err, EtcdFileError):
        return {"file": [err.path, err.why, err.cause]}
    if isinstance(err, commands.ProgramError):
        return {"program": [type(err).__name__, list(err.argv), err.what, err.detail]}
    if isinstance(err, RequorumError):
        return {"ours": [err.message, err.hint, err.changed, _errno_of(err)]}
    return {"other": f"{type(err).__name__}: {err}"}


def _errno_of(err: BaseException | None) -> int | None:
    """Return the errno behind an error. A traceback does not travel, and the survey classifies errors by it."""
    while err is not None and not isinstance(err, OSError):
        if isinstance(err, commands.ProgramError) and commands.reports_denied(err.detail):
            return errno.EACCES
        err = err.__cause__
    return None if err is None else err.errno


def _text(name: Any) -> str | None:
    return None if name is None else os.fsdecode(name) if isinstance(name, (bytes, os.PathLike)) else str(name)


def raise_error(data: Any) -> None:
    """Raise what :func:`encode_error` was given; anything that is not understood is a WireFault."""
    try:
        err = _error_of(*next(iter(data.items())))
    except (AttributeError, StopIteration, TypeError, ValueError, IndexError) as fault:
        raise WireFault("an error of no kind that is known") from fault
    raise err


_MOST_SAID = 10_000
"""So many characters of a message are kept."""


def _error_of(kind: str, told: Any) -> Exception:
    if kind == "os":
        number, text, name, other = told
        if number is None:
            return OSError(_said(text or name))
        return OSError(int(number), _said(text), name and _said(name), None, other and _said(other))
    if kind == "program":
        name, argv, what, detail = told
        kinds: list[type[commands.ProgramError]] = [commands.ProgramError, *commands.ProgramError.__subclasses__()]
        found = next((one for one in kinds if one.__name__ == name), commands.ProgramError)
        return _expected(found, [_said(word) for word in argv], _said(what), _said(detail))
    if kind == "file":
        path, why, code = map(_said, told)
        return _expected(EtcdFileError, path, why, code if code in get_args(FileErrorCode) else "failed")
    if kind == "ours":
        message, hint, changed, number = told
        err = RequorumError(_said(message), hint=_said(hint), changed=_said(changed))
        if isinstance(number, int):
            err.__cause__ = OSError(number, "")
        return err
    return WireFault(f"on the host: {_said(told)}")


def _expected(kind: type[Exception], *args: Any) -> Exception:
    """An error that is a RequorumError as well: whoever calls a host is ready for that, whatever the call."""
    made: Exception = type(kind.__name__, (kind, RequorumError), {})(*args)
    return made


def _said(text: Any) -> str:
    return str(text)[:_MOST_SAID]
