"""Add codes to the JSON that requorum 0.1.0 and 0.2.0 saved. This is the only module that reads our own sentences.

The phrases are those that the two releases wrote. They are frozen: rewording a message must not change them. Text that
matches none gets the code ``unspecified``, which every decision treats as the worst case.
"""

import re
from collections.abc import Callable, Sequence
from typing import Any

Json = dict[str, Any]
Patterns = Sequence[tuple[str, str]]
"""Pairs of a code and a regular expression. The first match wins."""

UNSPECIFIED = "unspecified"

_UNKNOWN: Patterns = (
    ("unreachable", r"^unreachable: |cannot be reached|the connection dropped"),
    ("denied", r"ermission denied|Operation not permitted"),
    ("io-error", r"Input/output error|cannot be read at byte"),
    ("no-python", r"there is no Python on its host|needs a Python there"),
    ("not-running", r"^it is not running$"),
    ("no-answer", r"^it runs, but "),
    ("skipped", r"^(not looked for|plain data dirs come without one|only a few pages were read; --verify reads all)$"),
    ("changed", r"changes it faster than|while it was read$|changed meanwhile$"),
    (
        "undetermined",
        (
            r"^(there is no (db to replay|log that can)|the db (is damaged|cannot be read)$|at which entry the data|"
            r"the data of the db goes beyond|the log does not reach back to the db|no log (to compare|is beside)|"
            r"no entry of its log can)"
        ),
    ),
    ("absent", r"^$|: (No such file or directory|no WAL file in it)$"),
    ("empty", r": the file is empty$|^it is empty: etcd made it"),
    (
        "invalid",
        (
            r": (no valid meta page|it is compressed|a bbolt file, but none|larger than any db|a log of etcd 2|"
            r"it was begun anew|Is a directory$|Not a directory$)"
        ),
    ),
)

_LOG_REFUSAL: Patterns = (
    ("wal-truncated-by-etcd", r"^etcd has cut it: "),
    ("snap-missing", r"^no \.snap file can be used"),
    ("wal-starts-after-snap", r"^the log does not reach back to the \.snap file"),
    ("wal-metadata-missing", r"^the log names no cluster or no vote"),
    ("wal-gap", r"^entries are missing behind index"),
    ("snap-ahead-of-db", r"^the newest \.snap file \(index"),
    ("db-ahead-of-wal", r"^it would swallow writes"),
    ("wal-damaged", r" is damaged at byte "),
)

_COMPARISON: Patterns = (
    ("records", r"the records up to revision (\d+)"),
    ("revision", r"the revision after entry (\d+)"),
)


def upgrade(type_name: str, data: Json) -> Json:
    """Return the saved fields of one value with the codes that it lacks. ``type_name`` is the name of its class."""
    convert = _CONVERTERS.get(type_name)
    return convert(data) if convert else data


def _code(text: object, patterns: Patterns) -> str:
    return next((code for code, pattern in patterns if re.search(pattern, str(text))), UNSPECIFIED)


def _texts(data: Json, field: str) -> list[Any]:
    texts = data.get(field)
    return texts if isinstance(texts, list) else []


def _unknown(data: Json) -> Json:
    return data if "code" in data else {**data, "code": _code(data.get("unknown"), _UNKNOWN)}


def _log(data: Json) -> Json:
    if "refusal_codes" in data:
        return data
    return {**data, "refusal_codes": [_code(text, _LOG_REFUSAL) for text in _texts(data, "refusals")]}


def _comparison(data: Json) -> Json:
    if "kind" in data:
        return data
    for kind, pattern in _COMPARISON:
        if match := re.fullmatch(pattern, str(data.get("what"))):
            return {**data, "kind": kind, "up_to": int(match[1])}
    return {**data, "kind": "not-compared"}


_CONVERTERS: dict[str, Callable[[Json], Json]] = {
    "Unknown": _unknown,
    "LogEvidence": _log,
    "Comparison": _comparison,
}
