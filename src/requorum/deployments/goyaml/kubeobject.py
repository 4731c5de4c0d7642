"""The checks that Kubernetes makes when it decodes an object. Keys are case-sensitive, and no value is converted."""

from collections.abc import Mapping
from typing import Any

from requorum.deployments.goyaml.document import Document, Node
from requorum.errors import RequorumError

ANY_KEY = "*"
_NAMES = {
    str: "a string (put it in quotes)",
    int: "an integer",
    bool: "true or false",
    list: "a list",
    dict: "a mapping",
}


def type_field(data: Mapping[str, Any], name: str) -> Any:
    """Return ``kind`` or ``apiVersion``. Only these two are found in any case."""
    return next((data[key] for key in sorted(data, reverse=True) if key.lower() == name.lower()), None)


def check(document: Document, api_version: str, kind: str, shape: Mapping[str, Any]) -> None:
    """Raise RequorumError unless the document is such an object. An empty ``api_version`` allows any.

    ``shape`` maps each key to a type, a nested shape, or a list of one of those. Other keys are ignored; null always fits.
    """
    _check(document.root, shape, "the document", document.path)
    data = document.root.plain() or {}
    for name, wanted in (("apiVersion", api_version), ("kind", kind)):
        if wanted and type_field(data, name) != wanted:
            raise rejected(document.path, f"{name} must be {wanted}")


def _check(node: Node, shape: Any, name: str, path: str) -> None:
    if node.value is None or shape is None:
        return
    wanted = shape if isinstance(shape, type) else type(shape)
    actual = type(node.value)
    if actual is not wanted:
        raise rejected(f"{path}:{node.line}", f"{name} must be {_NAMES[wanted]}")
    if isinstance(shape, list):
        for item in node.value:
            _check(item, shape[0], f"each item of {name}", path)
    elif isinstance(shape, dict):
        for key, child in node.value.items():
            _check(child, shape.get(key, shape.get(ANY_KEY)), key if key in shape else f"each value of {name}", path)


def rejected(where: str, problem: str) -> RequorumError:
    """Return the error for a file that kubelet does not load."""
    return RequorumError(f"{where}: kubelet rejects this file: {problem}", hint="fix the file and rerun the command")
