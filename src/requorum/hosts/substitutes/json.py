"""Substitute for ``json`` that supports only the default options."""

from __future__ import annotations

import re
from typing import Any

_SPACE = re.compile(r"[ \t\n\r]*")
_NUMBER = re.compile(r"-?(?:0|[1-9][0-9]*)(\.[0-9]+)?([eE][-+]?[0-9]+)?")
_PLAIN = re.compile(r'[^"\\\x00-\x1f]*')
_ESCAPE = re.compile(
    r'\\(?:(["\\/bfnrt])|u([dD][89abAB][0-9a-fA-F]{2})\\u([dD][c-fC-F][0-9a-fA-F]{2})|u([0-9a-fA-F]{4}))'
)
_TO_ESCAPE = re.compile(r"[^ !#-\[\]-~]")
_LETTERS = {'"': '"', "\\": "\\", "b": "\b", "f": "\f", "n": "\n", "r": "\r", "t": "\t"}
_ESCAPED = {char: f"\\{letter}" for letter, char in _LETTERS.items()}
_NOT_FINITE = {"nan": "NaN", "inf": "Infinity", "-inf": "-Infinity"}
_CONSTANTS = {"null": None, "true": True, "false": False, **{word: float(word) for word in _NOT_FINITE.values()}}


def dumps(value: Any, *, separators: tuple[str, str] = (", ", ": ")) -> str:
    """Serialize a value as ASCII JSON. Dictionary keys must be strings."""
    if isinstance(value, str):
        return f'"{_TO_ESCAPE.sub(_escape, value)}"'
    if value is None:
        return "null"
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, int):
        return int.__repr__(value)
    if isinstance(value, float):
        return _NOT_FINITE.get(repr(value), repr(value))
    comma, colon = separators
    if isinstance(value, (list, tuple)):
        return f"[{comma.join(dumps(item, separators=separators) for item in value)}]"
    if isinstance(value, dict) and all(isinstance(key, str) for key in value):
        pairs = (dumps(key) + colon + dumps(item, separators=separators) for key, item in value.items())
        return "{" + comma.join(pairs) + "}"
    raise TypeError(f"type {type(value).__name__} is not JSON serializable")


def _escape(match: re.Match[str]) -> str:
    char = match.group()
    units = char.encode("utf-16-be", "surrogatepass").hex()
    return _ESCAPED.get(char) or "".join(f"\\u{units[start : start + 4]}" for start in range(0, len(units), 4))


def loads(document: str | bytes | bytearray) -> Any:
    """Parse JSON from text or UTF-8 bytes. Raises ValueError if it is invalid."""
    text = document if isinstance(document, str) else document.decode("utf-8-sig", "surrogatepass")
    value, end = _parse_value(text, _skip(text, 0))
    if _skip(text, end) != len(text):
        raise _syntax_error(end)
    return value


def _syntax_error(position: int) -> ValueError:
    return ValueError(f"invalid JSON at character {position}")


def _skip(text: str, position: int, pattern: re.Pattern[str] = _SPACE) -> int:
    match = pattern.match(text, position)
    assert match is not None
    return match.end()


def _expect(text: str, position: int, char: str) -> int:
    """Consume the expected ``char``, and return the position of the next token."""
    if not text.startswith(char, position):
        raise _syntax_error(position)
    return _skip(text, position + 1)


def _parse_value(text: str, position: int) -> tuple[Any, int]:
    """Parse the value at ``position``, and return it with the position where it ends."""
    if text.startswith('"', position):
        return _parse_string(text, position)
    if text.startswith(("[", "{"), position):
        return _parse_container(text, position)
    if number := _NUMBER.match(text, position):
        return (float if any(number.groups()) else int)(number.group()), number.end()
    for word, constant in _CONSTANTS.items():
        if text.startswith(word, position):
            return constant, position + len(word)
    raise _syntax_error(position)


def _parse_container(text: str, position: int) -> tuple[Any, int]:
    is_object = text[position] == "{"
    items: list[Any] = []
    position = _skip(text, position + 1)
    while not text.startswith("}" if is_object else "]", position):
        if items:
            position = _expect(text, position, ",")
        if is_object:
            key, position = _parse_string(text, position)
            position = _expect(text, _skip(text, position), ":")
        value, position = _parse_value(text, position)
        items.append((key, value) if is_object else value)
        position = _skip(text, position)
    return dict(items) if is_object else items, position + 1


def _parse_string(text: str, position: int) -> tuple[str, int]:
    if not text.startswith('"', position):
        raise _syntax_error(position)
    parts, position = [], position + 1
    while True:
        end = _skip(text, position, _PLAIN)
        parts.append(text[position:end])
        if text.startswith('"', end):
            return "".join(parts), end + 1
        escape = _ESCAPE.match(text, end)
        if escape is None:
            raise _syntax_error(end)
        letter, high, low, unit = escape.groups()
        if letter:
            parts.append(_LETTERS.get(letter, letter))
        else:
            parts.append(bytes.fromhex(unit or high + low).decode("utf-16-be", "surrogatepass"))
        position = escape.end()
