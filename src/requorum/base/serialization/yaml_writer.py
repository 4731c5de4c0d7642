"""Write YAML whose strings read back unchanged in YAML 1.1, YAML 1.2 and go-yaml.

Reports and configuration files go through PyYAML. Kubernetes objects are compared line by line, so
:func:`object_lines` writes them directly, with sorted keys.
"""

import json
import re
import sys
from collections.abc import Iterator
from typing import Any

import yaml

_STRING = "tag:yaml.org,2002:str"
_AMBIGUOUS = re.compile(r"(?i)y|n|yes|no|on|off|[-+]?(0[box][\da-f_]+|[\d_:.]+(e[-+]?\d+)?)")
"""Text that some reader takes for a Boolean or a number. PyYAML itself quotes only what YAML 1.1 would misread."""
_WORD = re.compile(r"-{0,2}[\w/][\w./@=-]*")
_ADDRESS = re.compile(r"\d+(\.\d+){2,}")
_PLAIN = re.compile(r"(?!(?i:y|n|yes|no|on|off|true|false|null|e-?\d+)$)[A-Za-z/][A-Za-z0-9_./=+-]*")
"""The only strings that are unquoted in an object. kubectl takes ``on``, ``1e3`` and ``0o7`` for other types."""
_MAX_SIMPLE_KEY = 250
"""YAML limits a key without ``?`` to 1024 characters, which some parsers count in bytes."""


class _ReportDumper(yaml.SafeDumper):
    def represent_data(self, data: object) -> yaml.Node:
        if not isinstance(data, str):
            return super().represent_data(data)
        return yaml.ScalarNode(_STRING, str(data), style=self.style_of(data))

    def ignore_aliases(self, _data: object) -> bool:
        return True

    def style_of(self, text: str) -> str | None:
        if _AMBIGUOUS.fullmatch(text):
            return "'"
        if text.startswith("{\n") and text.isascii():  # an embedded JSON document
            return "|"
        return None if text.isprintable() else '"'


class _ConfigDumper(_ReportDumper):
    def style_of(self, text: str) -> str | None:
        is_plain = _ADDRESS.fullmatch(text) or (_WORD.fullmatch(text) and not _AMBIGUOUS.fullmatch(text))
        return None if is_plain else '"'


def report(data: object, *, allow_unicode: bool) -> str:
    """Serialize the output of a command, with one value on each line."""
    return yaml.dump(data, Dumper=_ReportDumper, sort_keys=False, allow_unicode=allow_unicode, width=sys.maxsize)


def config(data: object) -> str:
    """Serialize a file that people edit. The innermost lists and mappings take one line each."""
    return yaml.dump(
        data, Dumper=_ConfigDumper, default_flow_style=None, sort_keys=False, allow_unicode=True, width=sys.maxsize
    )


def object_lines(value: Any) -> Iterator[str]:
    """Yield the lines of a JSON mapping or list, with sorted keys, and in a form that is safe on a terminal."""
    if isinstance(value, dict) and value:
        for key, item in sorted(value.items()):
            name = _scalar(key)
            if len(name) > _MAX_SIMPLE_KEY:
                yield f"? {name}"
                name = ""
            rest = object_lines(item)
            yield f"{name}:" if item and isinstance(item, dict | list) else f"{name}: {next(rest)}"
            yield from rest if isinstance(item, list) else map(_indent, rest)
    elif isinstance(value, list) and value:
        for item in value:
            rest = object_lines(item)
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
