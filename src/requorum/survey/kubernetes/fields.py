"""Reach into decoded objects, and hide the values of Secrets.

A damaged object can have any shape, so a part of the wrong type counts as absent.
"""

from typing import Any

from requorum.survey.kubernetes import keys

Object = dict[str, Any]
HIDDEN = "(hidden; use --show-secrets)"
CHANGED = "(changed and hidden; use --show-secrets)"
_PUBLIC_ANNOTATIONS = ("kubernetes.io/service-account.", "meta.helm.sh/release-")
"""All other annotations are hidden, because kubectl and other tools copy the whole Secret into one."""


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


def is_secret(obj: Object) -> bool:
    """Return whether an object is a Secret."""
    return built_in_kind(obj) == "Secret"


def hide_secret(obj: Object, previous: Object | None = None) -> Object:
    """Return a copy of a Secret without its values, or any other object as it is.

    The copy's ``data`` is never valid base64, so an API server refuses to store it. For a diff, pass the older version
    as ``previous``, not hidden, to mark the values that changed.
    """
    if not is_secret(obj):
        return obj

    def placeholders(*path: str) -> Object:
        old = mapping(previous, *path)
        return {
            name: HIDDEN if old.get(name, value) == value else CHANGED for name, value in mapping(obj, *path).items()
        }

    # The server would accept a placeholder in stringData.
    hidden = {**obj, "data": {**placeholders("data"), **placeholders("stringData")} or HIDDEN}
    hidden.pop("stringData", None)
    if annotations := mapping(obj, "metadata", "annotations"):
        public = {name: value for name, value in annotations.items() if name.startswith(_PUBLIC_ANNOTATIONS)}
        hidden["metadata"] = {**obj["metadata"], "annotations": placeholders("metadata", "annotations") | public}
    return hidden
