"""Find the keys that the operator names, and explain a name that matches nothing."""

import contextlib
import difflib
import os
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace

from requorum.base.errors import UsageError
from requorum.base.messages.long_lists import abridged
from requorum.base.user_input import label_selectors
from requorum.features.objects.catalog import DEFINITIONS, NAMESPACES, Catalog, key_text
from requorum.survey.kubernetes.fields import mapping
from requorum.survey.kubernetes.keys import BUILT_IN, ObjectName

OLDER = (
    "for older data, add a backup with `--snapshot`, or read a member, whose WAL reaches further back than a snapshot; "
    "after a restore, read the data that it set aside, in HOST:/DATA_DIR.requorum/RUN/old"
)
_ALL = (
    *("pods.core", "replicationcontrollers.core", "services.core", "horizontalpodautoscalers.autoscaling"),
    *("daemonsets.apps", "deployments.apps", "replicasets.apps", "statefulsets.apps", "cronjobs.batch", "jobs.batch"),
)
"""The built-in kinds that kubectl lists for ``all``."""


@dataclass(frozen=True)
class Selector:
    """Filters that must all match.

    - ``target``: ``KIND``, ``KIND,KIND``, ``all``, ``KIND/NAME`` or an etcd key
    - ``more``: names of that kind or, as in kubectl, more targets of the form ``KIND/NAME``
    - ``labels``: label selectors, which any surviving version of an object may match
    """

    target: str = ""
    namespace: str = ""
    prefix: str = ""
    more: tuple[str, ...] = ()
    labels: tuple[str, ...] = ()

    @property
    def targets(self) -> list[str]:
        """Each ``KIND``, ``KIND/NAME`` or key that is asked for."""
        if "/" in self.target or not self.more:
            return [self.target, *self.more]
        return [f"{kind}/{name}" for kind in self.target.split(",") for name in self.more]


@dataclass(frozen=True)
class Selected:
    """The matching keys, and whether they were asked for by name. ``ambiguous`` has those that share one name."""

    keys: frozenset[bytes]
    named: bool
    ambiguous: frozenset[bytes] = frozenset()


def select(selector: Selector, *catalogs: Catalog) -> Selected:
    """Return the keys that match in any catalog. Raises UsageError if a filter matches nothing."""
    requirements = label_selectors.parse(selector.labels)
    parts = [_select_one(replace(selector, target=target), catalogs) for target in selector.targets]
    keys = frozenset().union(*(part.keys for part in parts))
    if requirements and not (keys := frozenset(key for key in keys if _has_labels(key, requirements, catalogs))):
        raise UsageError(f"found no object that matches {','.join(selector.labels)!r}", hint=OLDER)
    ambiguous = (part.keys & keys for part in parts if part.named and len(part.keys & keys) > 1)
    return Selected(keys, all(part.named for part in parts), next(ambiguous, frozenset()))


def _has_labels(key: bytes, requirements: Sequence[label_selectors.Requirement], catalogs: Sequence[Catalog]) -> bool:
    for catalog in catalogs:
        for version in (
            reversed(catalog.history.versions_of(key)) if key in catalog.history and catalog.names[key] else ()
        ):
            document = None if version.deleted else catalog.document(version)
            if document and all(rule.matches(mapping(document, "metadata", "labels")) for rule in requirements):
                return True
    return False


def _select_one(selector: Selector, catalogs: Sequence[Catalog]) -> Selected:
    """Try the keys that contain the wanted name first. Explaining a failure takes the names of all keys."""
    if part := os.fsencode(selector.target.partition("/")[2] or selector.namespace):
        likely = {key for catalog in catalogs for key in catalog.history if key.find(part) >= 0}
        with contextlib.suppress(UsageError):
            return _select_among(likely, selector, catalogs)
    return _select_among({key for catalog in catalogs for key in catalog.history}, selector, catalogs)


def _select_among(keys: set[bytes], selector: Selector, catalogs: Sequence[Catalog]) -> Selected:
    objects: dict[bytes, ObjectName] = {}
    needs_names = selector.namespace or (selector.target and os.fsencode(selector.target) not in keys)
    for catalog in catalogs if needs_names else ():
        objects |= {key: name for key in keys if key in catalog.history and (name := catalog.names[key])}
    target, prefix = (key_text(os.fsencode(text)) for text in (selector.target, selector.prefix))
    namespace = selector.namespace
    found, named = keys, False
    if os.fsencode(selector.target) in keys:
        found, named = {os.fsencode(selector.target)}, True
    elif "\\x" in target and (escaped := {key for key in keys if key_text(key) == target}):
        found, named = escaped, True
    elif target.startswith("/") or (target and not objects):
        if any(key_text(key).startswith(target) for key in keys):
            raise UsageError(f"found no key {target!r}", hint="to select the keys that start with it, use `--prefix`")
        raise _not_found("key", target, map(key_text, keys))
    elif target:
        found, named = _by_kind(target, objects, catalogs), "/" in target
    if namespace:
        homes = {key: home for key, name in objects.items() if (home := _home(name))}
        if namespace not in homes.values():
            raise _not_found("namespace", namespace, homes.values())
        # As in kubectl, a namespace does not apply to a cluster-scoped kind.
        if elsewhere := sorted({homes[key] for key in found if key in homes}):
            found = {key for key in found if homes.get(key) == namespace}
        if not found:
            raise UsageError(f"found no {target} in namespace {namespace}", hint=f"it is in {abridged(elsewhere)}")
    if prefix and not (found := {key for key in found if key_text(key).startswith(prefix)}):
        starts = (text[: text.find("/", len(prefix) - 1) + 1 or None] for text in map(key_text, keys))
        raise _not_found("matching key with the prefix", prefix, starts)
    return Selected(frozenset(found), named)


def _home(name: ObjectName) -> str:
    return name.name if (name.group, name.resource) == NAMESPACES else name.namespace


def _by_kind(target: str, objects: dict[bytes, ObjectName], catalogs: Sequence[Catalog]) -> set[bytes]:
    kind, slash, wanted = target.partition("/")
    if "/" in wanted:
        raise UsageError(f"found no key {target!r}", hint="name an object as `KIND/NAME -n NAMESPACE`")
    samples = {(name.group, name.resource, name.kind): name for name in objects.values()}.values()
    types = set()
    for word in (word for part in kind.split(",") for word in (_ALL if part == "all" else [part])):
        matching = [name for name in samples if name.matches(word)]
        if not matching and word not in _ALL:
            aliases = _aliases(catalogs)
            matching = [
                name for name in samples if name.matches(word, aliases.get(f"{name.resource}.{name.group}", ()))
            ]
        if not (matching or word in _ALL or _is_built_in(word)):
            raise _not_found("object of the kind", word.lower(), (name.kind.lower() for name in samples))
        types |= {(name.group, name.resource) for name in matching}
    if not types:
        raise _not_found("object of the kind", kind.lower(), (name.kind.lower() for name in samples))
    of_kind = {key: name for key, name in objects.items() if (name.group, name.resource) in types}
    if not (found := {key for key, name in of_kind.items() if not slash or name.name == wanted}):
        raise _not_found(f"{kind} named", wanted, (name.name for name in of_kind.values()))
    return found


def _is_built_in(word: str) -> bool:
    return any(ObjectName(kind.group, kind.resource, kind.kind, "", "").matches(word) for kind in BUILT_IN.values())


def _aliases(catalogs: Sequence[Catalog]) -> dict[str, list[str]]:
    """Return the names that each CRD gives its kind."""
    result = {}
    for catalog in catalogs:
        for name, key in catalog.of_type(DEFINITIONS).items():
            if version := catalog.newest_put(key):
                names = mapping(catalog.document(version), "spec", "names")
                short = names.get("shortNames")
                words = [names.get("kind"), names.get("singular"), *(short if isinstance(short, list) else ())]
                result[name] = [word.lower() for word in words if isinstance(word, str)]
    return result


def _not_found(what: str, wanted: str, existing: Iterable[str]) -> UsageError:
    known = sorted({*existing} - {wanted})
    if close := difflib.get_close_matches(wanted, known, n=3):
        hint = f"did you mean {' or '.join(close)}?"
    else:
        hint = f"the data has {abridged(known) or 'none'}; {OLDER}"
    return UsageError(f"found no {what} {wanted!r}", hint=hint)
