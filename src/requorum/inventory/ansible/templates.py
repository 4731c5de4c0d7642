"""Evaluate the simple Jinja variable references that are common in Kubespray inventories."""

import re
from collections.abc import Iterator

from requorum.inventory.ansible.values import AnsibleHost, Unsafe, Vaulted

MOST_NESTED = 12
MOST_REFERENCES = 1_000
"""The maximum number of references followed for one value. Nested references could otherwise take exponential time."""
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
    """The value cannot be evaluated without Ansible."""


def evaluate(value: object, host: AnsibleHost) -> object:
    """Evaluate a value with a host's variables. Return None if it is undefined, encrypted or too complex.

    Only ``{{ name }}`` and the filters ``default`` and ``bool`` are supported. A template that consists of a single
    reference keeps the type of the variable.
    """
    try:
        return _value(value, host, 0, iter(range(MOST_REFERENCES)))
    except _UnknownError:
        return None


def resolve(value: object, host: AnsibleHost) -> str | None:
    """Evaluate a value and return it as a string, or None if it cannot be evaluated or is a list or a mapping."""
    result = evaluate(value, host)
    return str(result) if isinstance(result, str | int | float) else None


def _value(value: object, host: AnsibleHost, depth: int, budget: Iterator[int]) -> object:
    if isinstance(value, Vaulted) or depth > MOST_NESTED or (isinstance(value, str) and len(value) > MOST_TEXT):
        raise _UnknownError
    if not isinstance(value, str) or isinstance(value, Unsafe) or "{" not in value:
        return value
    if "{%" in value or "{#" in value or "{{" in _PLACE.sub("", value):
        raise _UnknownError
    if whole := _PLACE.fullmatch(value):
        return _reference(whole[1], host, depth, budget)
    text = _PLACE.sub(lambda match: _text(_reference(match[1], host, depth, budget)), value)
    if len(text) > MOST_TEXT:
        raise _UnknownError
    return text


def _text(value: object) -> str:
    if not isinstance(value, str | int | float):
        raise _UnknownError
    return str(value)


def _reference(expression: str, host: AnsibleHost, depth: int, budget: Iterator[int]) -> object:
    expression = expression.strip(" -\t\n")
    match = _NAME.match(expression)
    if match is None or next(budget, None) is None:
        raise _UnknownError
    value = _value(_variable(match[0], host), host, depth + 1, budget)
    while expression := expression[match.end() :].strip():
        if (match := _BOOL.match(expression)) and value is not None:
            value = value == 1 or _text(value).lower() in ("true", "yes", "on", "1")
        elif match := _DEFAULT.match(expression):
            single, double, number, fallback_name, when_empty = match.groups()
            if value is None or (when_empty and not value):
                literal = int(number) if number else single or double or ""
                value = _value(_variable(fallback_name, host), host, depth + 1, budget) if fallback_name else literal
        else:
            raise _UnknownError
    if value is None:
        raise _UnknownError
    return value


def _variable(name: str, host: AnsibleHost) -> object:
    """Return the value of a host's variable, or None if it is undefined."""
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
        raise _UnknownError  # null is a defined value, and only some filters treat it as empty
    return value
