"""Validate an object as Kubernetes does when decoding it. Keys are case-sensitive, and types are never coerced."""

from collections.abc import Mapping
from typing import Any

from requorum.base.errors import RequorumError
from requorum.deployments.goyaml.document import Document, Node

ANY_KEY = "*"
_TYPE_NAMES = {
    str: "a string (put it in quotes)",
    int: "an integer",
    bool: "true or false",
    list: "a list",
    dict: "a mapping",
}


def type_field(data: Mapping[str, Any], name: str) -> Any:
    """Return the value of ``kind`` or ``apiVersion``, the only two keys that Kubernetes matches case-insensitively."""
    return next((data[key] for key in sorted(data, reverse=True) if key.lower() == name.lower()), None)


def check(document: Document, api_version: str, kind: str, shape: Mapping[str, Any]) -> None:
    """Raise RequorumError unless the document has the given API version, kind and shape.

    An empty ``api_version`` matches any version. ``shape`` maps each key to a type, a nested shape, or a list
    containing one of those. Other keys are ignored, and null is always accepted.
    """
    _check(document.root, shape, "the document", document.path)
    data = document.root.plain() or {}
    for name, expected in (("apiVersion", api_version), ("kind", kind)):
        if expected and type_field(data, name) != expected:
            raise rejection_error(document.path, f"{name} must be {expected}")


def _check(node: Node, shape: Any, name: str, path: str) -> None:
    if node.value is None or shape is None:
        return
    expected = shape if isinstance(shape, type) else type(shape)
    actual = type(node.value)
    if actual is not expected:
        raise rejection_error(f"{path}:{node.line}", f"{name} must be {_TYPE_NAMES[expected]}")
    if isinstance(shape, list):
        for item in node.value:
            _check(item, shape[0], f"each item of {name}", path)
    elif isinstance(shape, dict):
        for key, child in node.value.items():
            _check(child, shape.get(key, shape.get(ANY_KEY)), key if key in shape else f"each value of {name}", path)


def rejection_error(location: str, problem: str) -> RequorumError:
    """Return the error for a file that kubelet refuses to load."""
    return RequorumError(f"{location}: kubelet rejects this file: {problem}", hint="fix the file and rerun the command")
