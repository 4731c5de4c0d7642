"""Compare the newest states of two histories."""

import difflib
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Literal

from requorum.base.serialization import yaml_writer
from requorum.features.objects.catalog import Catalog, Identity, Warnings
from requorum.features.objects.history.model import Version
from requorum.survey.kubernetes import fields
from requorum.survey.kubernetes.fields import Object, mapping


@dataclass(frozen=True, slots=True)
class Difference:
    """A key whose value differs. A revision is null where the key is absent. ``diff`` is empty unless requested."""

    object: Identity
    change: Literal["created", "changed", "deleted"]
    old_revision: int | None
    new_revision: int | None
    diff: str


def compare(
    a: Catalog, b: Catalog, keys: Iterable[bytes], warnings: Warnings, *, unified: bool, show_secrets: bool
) -> Iterator[Difference]:
    """Yield what changes from ``a`` to ``b``. Values are compared, because revisions differ between timelines."""
    for key in sorted(keys):
        old, new = (side.newest_put(key) if key in side.history and side.exists(key) else None for side in (a, b))
        if not (old or new) or (old and new and (old.digest == new.digest or a.plaintext(old) == b.plaintext(new))):
            continue
        identity, text = (b if new else a).identity(key), ""
        if unified:
            before, after = _document(a, old, warnings, show_secrets), _document(b, new, warnings, show_secrets)
            if before is not None and after is not None:
                text = _unified(before, after, identity.title, show_secrets)
        yield Difference(
            identity,
            "changed" if old and new else "created" if new else "deleted",
            old.revision if old else None,
            new.revision if new else None,
            text,
        )


def _document(catalog: Catalog, version: Version | None, warnings: Warnings, show_secrets: bool) -> Object | None:
    if not version:
        return {}
    if not show_secrets and catalog.is_stray_secret(version):
        warnings.add("secret-hidden", "not shown without --show-secrets", catalog.identity(version.key).title)
        return None
    document = catalog.document(version, warnings)
    mapping(document, "metadata").pop("managedFields", None)
    return document


def _unified(old: Object, new: Object, title: str, show_secrets: bool) -> str:
    if not show_secrets:
        old, new = fields.hide_secret(old), fields.hide_secret(new, previous=old)
    before, after = ([*yaml_writer.object_lines(document)] if document else [] for document in (old, new))
    title = title.replace("\n", "\\n")
    return "".join(f"{line}\n" for line in difflib.unified_diff(before, after, f"a/{title}", f"b/{title}", lineterm=""))
