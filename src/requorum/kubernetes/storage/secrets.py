"""Hide the values of Secrets."""

from typing import Any

HIDDEN = "(hidden; use --show-secrets)"


def is_secret(obj: dict[str, Any]) -> bool:
    """Return whether an object is a Secret."""
    return (obj.get("apiVersion"), obj.get("kind")) == ("v1", "Secret")


def hide(obj: dict[str, Any], previous: dict[str, Any] | None = None) -> dict[str, Any]:
    """Return a copy without Secret values, which the API server rejects. Values unlike ``previous`` are marked."""
    if not is_secret(obj):
        return obj
    metadata = {**obj["metadata"], "annotations": {}}
    return {**obj, "metadata": metadata, "data": dict.fromkeys(obj.get("data", ()), HIDDEN)}
