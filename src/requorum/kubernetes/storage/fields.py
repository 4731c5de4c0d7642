"""Reach into decoded objects. A damaged object can have any shape, so a part of the wrong type counts as absent."""

from typing import Any

from requorum.kubernetes.storage import keys

Object = dict[str, Any]


def mapping(obj: Any, *path: str) -> Object:
    """Return the mapping at ``path``, or a new empty one."""
    for name in path:
        obj = obj.get(name) if isinstance(obj, dict) else None
    return obj if isinstance(obj, dict) else {}


def entries(obj: Any, *path: str) -> list[Object]:
    """Return the mappings in the list at ``path``."""
    items = mapping(obj, *path[:-1]).get(path[-1])
    return [item for item in items if isinstance(item, dict)] if isinstance(items, list) else []


def text(obj: Any, *path: str) -> str:
    """Return the string at ``path``, or an empty one."""
    value = mapping(obj, *path[:-1]).get(path[-1])
    return value if isinstance(value, str) else ""


def take(obj: Object, *names: str) -> Object:
    """Remove fields from ``obj``, and return those that it had."""
    return {name: obj.pop(name) for name in names if name in obj}


def group_of(obj: Object) -> str:
    """Return the API group of an object or reference."""
    return text(obj, "apiVersion").rpartition("/")[0]


def built_in_kind(obj: Object) -> str:
    """Return the kind of an object or reference, or "" for a custom resource, which may reuse a name like Service."""
    kind = text(obj, "kind")
    return kind if (group_of(obj), kind) in keys.BUILT_IN else ""
