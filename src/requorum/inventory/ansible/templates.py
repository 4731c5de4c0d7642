"""Evaluate the simple Jinja variable references that are common in Kubespray inventories."""

import re
from collections.abc import Iterator

from requorum.inventory.ansible.values import AnsibleHost, Unsafe, Vaulted

MAX_DEPTH = 12
MAX_REFERENCES = 1_000
"""The maximum number of references followed for one value. Nested references could otherwise take exponential time."""
MAX_LENGTH = 10_000
_EXPRESSION = re.compile(r"\{\{((?:(?!\{\{|\}\}).)*)\}\}", re.DOTALL)
"""A pattern for one ``{{ ... }}``. Each attempt stops at the next pair of braces, so a search takes linear time."""
_NAME = re.compile(r"[A-Za-z_]\w*", re.ASCII)
_DEFAULT = re.compile(
    r"\|\s*(?:default|d)\(\s*(?:'([^'\\]*)'|\"([^\"\\]*)\"|(-?\d{1,20})|([A-Za-z_]\w*))\s*(?:,\s*(true|True)\s*)?\)",
    re.ASCII,
)
_BOOL = re.compile(r"\|\s*bool\b")
_CONSTANTS = {"true": True, "True": True, "false": False, "False": False}


class _UnsupportedError(Exception):
    """Raised for a template that cannot be evaluated. The message gives the reason, and never a variable's value."""

    def __init__(self, reason: str = "only Ansible can evaluate it") -> None:
        super().__init__(reason)


def evaluate(value: object, host: AnsibleHost) -> object:
    """Evaluate a value with a host's variables. Return None if it is undefined, encrypted or too complex.

    Only ``{{ name }}`` and the filters ``default`` and ``bool`` are supported. A template that consists of a single
    reference keeps the type of the variable.
    """
    try:
        return _evaluate_value(value, host, 0, iter(range(MAX_REFERENCES)))
    except _UnsupportedError:
        return None


def failure(value: object, host: AnsibleHost) -> str:
    """Return why a value has no result as a string, as a clause such as "the inventory does not define ip"."""
    try:
        _evaluate_value(value, host, 0, iter(range(MAX_REFERENCES)))
    except _UnsupportedError as err:
        return str(err)
    return "it is a list or a mapping"


def resolve(value: object, host: AnsibleHost) -> str | None:
    """Evaluate a value and return it as a string, or None if it cannot be evaluated or is a list or a mapping."""
    result = evaluate(value, host)
    return str(result) if isinstance(result, str | int | float) else None


def _evaluate_value(value: object, host: AnsibleHost, depth: int, budget: Iterator[int]) -> object:
    if isinstance(value, Vaulted) or depth > MAX_DEPTH or (isinstance(value, str) and len(value) > MAX_LENGTH):
        raise _UnsupportedError
    if not isinstance(value, str) or isinstance(value, Unsafe) or "{" not in value:
        return value
    if "{%" in value or "{#" in value:
        raise _UnsupportedError
    if "{{" in _EXPRESSION.sub("", value):
        raise _UnsupportedError("a '{{' in it is not closed")
    if whole := _EXPRESSION.fullmatch(value):
        return _evaluate_expression(whole[1], host, depth, budget)
    text = _EXPRESSION.sub(lambda match: _text(_evaluate_expression(match[1], host, depth, budget)), value)
    if len(text) > MAX_LENGTH:
        raise _UnsupportedError
    return text


def _text(value: object) -> str:
    if not isinstance(value, str | int | float):
        raise _UnsupportedError
    return str(value)


def _evaluate_expression(expression: str, host: AnsibleHost, depth: int, budget: Iterator[int]) -> object:
    expression = expression.strip(" -\t\n")
    match = _NAME.match(expression)
    if match is None or next(budget, None) is None:
        raise _UnsupportedError
    name = match[0]
    value = _evaluate_value(_variable(name, host), host, depth + 1, budget)
    while expression := expression[match.end() :].strip():
        if (match := _BOOL.match(expression)) and value is not None:
            value = value == 1 or _text(value).lower() in ("true", "yes", "on", "1")
        elif match := _DEFAULT.match(expression):
            single, double, number, fallback_name, when_empty = match.groups()
            if value is None or (when_empty and not value):
                name = fallback_name or name
                literal = int(number) if number else single or double or ""
                value = (
                    _evaluate_value(_variable(fallback_name, host), host, depth + 1, budget)
                    if fallback_name
                    else literal
                )
        else:
            raise _UnsupportedError
    if value is None:
        raise _UnsupportedError(f"the inventory does not define {name[:60]}")
    return value


def _variable(name: str, host: AnsibleHost) -> object:
    if name == "inventory_hostname":
        return host.name
    if name == "inventory_hostname_short":
        return host.name.split(".")[0]
    if name in _CONSTANTS:
        return _CONSTANTS[name]
    if name in ("none", "None"):
        raise _UnsupportedError
    value = host.variables.get(name)
    if name in host.variables and value is None:
        raise _UnsupportedError  # null is a defined value, and only some filters treat it as empty
    return value
