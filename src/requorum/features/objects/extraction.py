"""Turn chosen versions into documents that can be applied."""

from collections.abc import Sequence
from dataclasses import dataclass

from requorum.base.messages.long_lists import abridged
from requorum.features.objects import for_apply
from requorum.features.objects.catalog import Catalog, Warnings
from requorum.features.objects.history.model import Version
from requorum.survey.kubernetes import fields
from requorum.survey.kubernetes.fields import Object, entries, text

_HIDDEN = "left out: add `--show-secrets` to include Secrets; Pods that need a missing Secret do not start"


@dataclass(frozen=True)
class Documents:
    """The documents to apply, in order, the Secrets whose values are hidden, and the generated objects left out."""

    items: tuple[Object, ...]
    hidden: tuple[Object, ...]
    notes: tuple[str, ...]
    generated: tuple[str, ...] = ()


def documents(
    catalog: Catalog, versions: Sequence[Version], warnings: Warnings, *, named: bool, live: bool, show_secrets: bool
) -> Documents:
    """Decode, strip and order objects. Plain keys are included only on their own, because kubectl rejects them."""
    has_objects = any(catalog.names[version.key] for version in versions)
    decoded = []
    for version in versions:
        title = catalog.identity(version.key).title
        if has_objects and not catalog.names[version.key]:
            warnings.add("object-left-out", "left out: extract plain keys separately, by key or with `--prefix`", title)
        elif not show_secrets and catalog.is_stray_secret(version):
            warnings.add("secret-hidden", _HIDDEN, title)
        elif document := catalog.document(version, warnings):
            decoded.append(document)
    if not has_objects:
        return Documents(tuple(decoded), (), ("these are plain keys, which kubectl cannot apply",) if decoded else ())
    owners = _owners(catalog, decoded)
    uids = {text(owner, "metadata", "uid") for owner in owners} - {""}
    known = uids | _replaced_uids(decoded, owners)
    prepared = for_apply.prepare(decoded, live_uids=uids if live else (), known_uids=known, keep_all=named)
    generated = []
    for note in prepared.left_out:
        if note.code not in ("owned", "generated"):
            warnings.add("object-left-out", f"left out: {note.text}", note.title)
        elif prepared.objects:
            generated.append(note.title)
        else:
            warnings.add("object-left-out", f"left out: {note.text}; to get one, name it as KIND/NAME", note.title)
    notes = [f"left out what Kubernetes generates: {abridged(generated)}"] if generated else []
    unprinted = {for_apply.title_of(obj) for obj in prepared.objects if fields.is_secret(obj) and not show_secrets}
    advice = Warnings()
    for note in prepared.notes:
        if note.title not in unprinted:
            advice.add("object-uncertain", note.text, note.title)
    notes += [reason.text for reason in advice.reasons()]
    items, hidden = [], []
    for obj in prepared.objects:
        if show_secrets or not fields.is_secret(obj):
            items.append(obj)
        else:
            hidden.append(fields.hide_secret(obj))
            title = f"Secret {text(obj, 'metadata', 'namespace')}/{text(obj, 'metadata', 'name')}"
            warnings.add("secret-hidden", _HIDDEN, title)
    return Documents(tuple(items), tuple(hidden), tuple(notes), tuple(generated))


def _owners(catalog: Catalog, objects: Sequence[Object]) -> list[Object]:
    """Return the possible owners of ``objects`` that exist and are not being deleted."""
    wanted = {text(owner, "name") for obj in objects for owner in entries(obj, "metadata", "ownerReferences")}
    wanted |= {text(obj, "metadata", "annotations", "kubernetes.io/service-account.name") for obj in objects}
    ends = {name.encode() for name in wanted if name}
    named = {key for key in catalog.history if key.rpartition(b"/")[2] in ends} if ends else set()
    owners = (
        catalog.document(version)
        for key, version in catalog.history.state_at(keys=named).versions.items()
        if (name := catalog.names[key]) and name.name in wanted
    )
    return [obj for obj in owners if obj and not text(obj, "metadata", "deletionTimestamp")]


def _replaced_uids(objects: Sequence[Object], owners: Sequence[Object]) -> set[str]:
    """Return the UIDs in the owner references of ``objects`` whose kind and name one of ``owners`` has now."""
    names = {(text(obj, "metadata", "namespace"), text(obj, "kind"), text(obj, "metadata", "name")) for obj in owners}
    return {
        text(owner, "uid")
        for obj in objects
        for owner in entries(obj, "metadata", "ownerReferences")
        if (text(obj, "metadata", "namespace"), text(owner, "kind"), text(owner, "name")) in names
    }
