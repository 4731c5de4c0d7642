"""The templates that Kubespray inventories are full of, as far as they are plain references to variables."""

import re
from collections.abc import Iterator

from requorum.inventory.ansible.values import AnsibleHost, Unsafe, Vaulted

MOST_NESTED = 12
MOST_REFERENCES = 1_000
"""So many are followed for one value: some that refer to each other many times over would have no end."""
MOST_TEXT = 10_000
_PLACE = re.compile(r"\{\{((?:(?!\{\{|\}\}).)*+)\}\}", re.DOTALL)
_NAME = re.compile(r"[A-Za-z_]\w*", re.ASCII)
_DEFAULT = re.compile(
    r"\|\s*(?:default|d)\(\s*(?:'([^'\\]*)'|\"([^\"\\]*)\"|(-?\d{1,20})|([A-Za-z_]\w*))\s*(?:,\s*(true|True)\s*)?\)",
    re.ASCII,
)
_BOOL = re.compile(r"\|\s*bool\b")
_CONSTANTS = {"true": True, "True": True, "false": False, "False": False}


class _UnknownError(Exception):
    """Only Ansible could say."""


def evaluate(value: object, host: AnsibleHost) -> object:
    """Return what a value comes to on a host, or None if it is undefined, encrypted or too complex.

    Supported are ``{{ name }}`` and the filters ``default`` and ``bool``. A lone reference keeps its type.
    """
    try:
        return _value(value, host, 0, iter(range(MOST_REFERENCES)))
    except _UnknownError:
        return None


def resolve(value: object, host: AnsibleHost) -> str | None:
    """Evaluate a value to text. Return None if it cannot be evaluated, or is a list or a mapping."""
    result = evaluate(value, host)
    return str(result) if isinstance(result, str | int | float) else None


def _value(value: object, host: AnsibleHost, depth: int, left: Iterator[int]) -> object:
    if isinstance(value, Vaulted) or depth > MOST_NESTED or (isinstance(value, str) and len(value) > MOST_TEXT):
        raise _UnknownError
    if not isinstance(value, str) or isinstance(value, Unsafe) or "{" not in value:
        return value
    if "{%" in value or "{#" in value or "{{" in _PLACE.sub("", value):
        raise _UnknownError
    if lone := _PLACE.fullmatch(value):
        return _reference(lone[1], host, depth, left)
    text = _PLACE.sub(lambda match: _text(_reference(match[1], host, depth, left)), value)
    if len(text) > MOST_TEXT:
        raise _UnknownError
    return text


def _text(value: object) -> str:
    if not isinstance(value, str | int | float):
        raise _UnknownError
    return str(value)


def _reference(inside: str, host: AnsibleHost, depth: int, left: Iterator[int]) -> object:
    inside = inside.strip(" -\t\n")
    match = _NAME.match(inside)
    if match is None or next(left, None) is None:
        raise _UnknownError
    value = _value(_variable(match[0], host), host, depth + 1, left)
    while inside := inside[match.end() :].strip():
        if (match := _BOOL.match(inside)) and value is not None:
            value = value == 1 or _text(value).lower() in ("true", "yes", "on", "1")
        elif match := _DEFAULT.match(inside):
            single, double, number, other, when_empty = match.groups()
            if value is None or (when_empty and not value):
                literal = int(number) if number else single or double or ""
                value = _value(_variable(other, host), host, depth + 1, left) if other else literal
        else:
            raise _UnknownError
    if value is None:
        raise _UnknownError
    return value


def _variable(name: str, host: AnsibleHost) -> object:
    """A variable's value, None for one that is not set."""
    if name == "inventory_hostname":
        return host.name
    if name == "inventory_hostname_short":
        return host.name.split(".")[0]
    if name in _CONSTANTS:
        return _CONSTANTS[name]
    if name in ("none", "None"):
        raise _UnknownError
    value = host.variables.get(name)
    if name in host.variables and value is None:
        raise _UnknownError  # null: defined, and empty only to some filters
    return value
