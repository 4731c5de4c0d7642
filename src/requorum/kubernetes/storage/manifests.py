"""Write JSON values as YAML that YAML 1.1 and 1.2 both read back exactly, and that is safe on a terminal.

kubectl takes ``on``, ``1e3`` and ``0o7`` for other types, so only strings of a known safe form are left unquoted.
"""

import json
import re
from collections.abc import Iterator
from typing import Any

_PLAIN = re.compile(r"(?!(?i:y|n|yes|no|on|off|true|false|null|e-?\d+)$)[A-Za-z/][A-Za-z0-9_./=+-]*")
_MAX_SIMPLE_KEY = 250
"""YAML limits a key without ``?`` to 1024 characters, which some parsers count in bytes."""


def lines(value: Any) -> Iterator[str]:
    """Yield the lines of a document. The outermost value must be a mapping or a list."""
    if isinstance(value, dict) and value:
        for key, item in sorted(value.items()):
            name = _scalar(key)
            if len(name) > _MAX_SIMPLE_KEY:
                yield f"? {name}"
                name = ""
            rest = lines(item)
            yield f"{name}:" if item and isinstance(item, dict | list) else f"{name}: {next(rest)}"
            yield from rest if isinstance(item, list) else map(_indent, rest)
    elif isinstance(value, list) and value:
        for item in value:
            rest = lines(item)
            yield f"- {next(rest)}"
            yield from map(_indent, rest)
    elif isinstance(value, str) and _fits_block(value):
        yield "|" if value.endswith("\n") else "|-"
        yield from value.removesuffix("\n").split("\n")
    else:
        yield _scalar(value)


def _indent(line: str) -> str:
    return line and f"  {line}"


def _fits_block(text: str) -> bool:
    if "\n" not in text or text.startswith((" ", "\n")) or text.endswith("\n\n"):
        return False
    return all(line.isprintable() and not line.endswith(" ") for line in text.split("\n"))


def _scalar(value: Any) -> str:
    if isinstance(value, str) and _PLAIN.fullmatch(value):
        return value
    text = json.dumps(value, ensure_ascii=False)
    if isinstance(value, float) and "." not in text:
        return text.replace("e", ".0e")
    return text if text.isprintable() else "".join(c if c.isprintable() else f"\\U{ord(c):08x}" for c in text)
