"""Hide the values of Secrets."""

from requorum.kubernetes.storage.fields import Object, built_in_kind, mapping

HIDDEN = "(hidden; use --show-secrets)"
CHANGED = "(changed and hidden; use --show-secrets)"
_PUBLIC_ANNOTATIONS = ("kubernetes.io/service-account.", "meta.helm.sh/release-")
"""All other annotations are hidden, because kubectl and other tools copy the whole Secret into one."""


def is_secret(obj: Object) -> bool:
    """Return whether an object is a Secret."""
    return built_in_kind(obj) == "Secret"


def hide(obj: Object, previous: Object | None = None) -> Object:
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
