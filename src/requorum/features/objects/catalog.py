"""Name and decode the keys of a history."""

import base64
import contextlib
from collections import Counter
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import cached_property

from requorum.base.messages.long_lists import abridged
from requorum.base.messages.reasons import Reason
from requorum.base.messages.warning_codes import WarningCode
from requorum.features.objects.history.model import History, Version
from requorum.survey.kubernetes import decoding, encryption, fields, keys
from requorum.survey.kubernetes.fields import Object
from requorum.survey.kubernetes.problems import Undecodable

PLAIN = "key"
"""The kind that a plain key is counted as."""
NAMESPACES, DEFINITIONS = ("", "namespaces"), ("apiextensions.k8s.io", "customresourcedefinitions")
_MAX_LEADING_TITLES = 3
_ESCAPES = {code: f"\\x{code:02x}" for code in (*range(32), 127)}


@dataclass(frozen=True, slots=True)
class Identity:
    """A key and its object. For a plain key, ``kind`` is ``key``, and ``name`` is empty."""

    key: str
    title: str
    kind: str = PLAIN
    group: str = ""
    namespace: str = ""
    name: str = ""


class Warnings:
    """Warnings about objects. Objects with the same problem share one warning."""

    def __init__(self) -> None:
        self._titles: dict[tuple[WarningCode, str], dict[str, None]] = {}

    def add(self, code: WarningCode, text: str, title: str = "") -> None:
        """Record a problem with the object ``title``, or with the whole result."""
        self._titles.setdefault((code, text), {}).update({title: None} if title else {})

    def reasons(self) -> tuple[Reason, ...]:
        """Return the warnings. The text may abridge the objects, but the subject lists them all."""
        return tuple(
            Reason(code=code, subject=", ".join(titles), text=_with_titles(text, [*titles]))
            for (code, text), titles in self._titles.items()
        )


class _Names(dict[bytes, keys.ObjectName | None]):
    """The names that have been asked for. Naming every key of a large db would take longer than reading it."""

    def __init__(self, name_of: Callable[[bytes], keys.ObjectName | None]) -> None:
        self._name_of = name_of

    def __missing__(self, key: bytes) -> keys.ObjectName | None:
        name = self[key] = self._name_of(key)
        return name


class Catalog:
    """A history, with the name of the object at each key. ``names[key]`` is None for a plain key."""

    def __init__(self, history: History, keyring: encryption.Keyring | None = None) -> None:
        self.history, self._keyring = history, keyring
        self.names = _Names(lambda key: self._name(key) or keys.parse_under(key, self._prefixes))

    @cached_property
    def _prefixes(self) -> list[bytes]:
        """Each ``--etcd-prefix``. Under a custom one, only this identifies an object whose value is gone or damaged."""
        names = ((key, self._name(key)) for key in self.history if key.find(b"/namespaces/") >= 0)
        homes = ((key, name) for key, name in names if name and (name.group, name.kind) == ("", "Namespace"))
        return sorted({keys.prefix_of(key, name) for key, name in homes})

    def _name(self, key: bytes) -> keys.ObjectName | None:
        name = keys.parse(key)
        if (name and (name.group, name.kind) in keys.BUILT_IN) or not (version := self.newest_put(key)):
            return name
        return keys.parse(key, self.plaintext(version))

    def newest_put(self, key: bytes) -> Version | None:
        """Return the last value of a key that survives."""
        return next((version for version in reversed(self.history.versions_of(key)) if not version.deleted), None)

    def exists(self, key: bytes) -> bool:
        """Return whether a key's last known change is a put."""
        return key in self.history.settled or not self.history.versions[key][-1].deleted

    def objects_of(self, resource: tuple[str, str]) -> dict[bytes, keys.ObjectName]:
        """Return the objects of a group and resource whose plural is part of their keys, by key."""
        path = f"/{resource[1]}/".encode()
        names = ((key, self.names[key]) for key in self.history if key.find(path) >= 0)
        return {key: name for key, name in names if name and (name.group, name.resource) == resource}

    def of_type(self, resource: tuple[str, str]) -> dict[str, bytes]:
        """Return the keys of a cluster-scoped group and resource, by name."""
        return {name.name: key for key, name in self.objects_of(resource).items()}

    def identity(self, key: bytes) -> Identity:
        """Describe a key for a report."""
        text, name = key_text(key), self.names[key]
        if not name:
            return Identity(text, f"{PLAIN} {text}")
        return Identity(text, name.title, name.kind, name.group, name.namespace, name.name)

    def plaintext(self, version: Version) -> bytes:
        """Return a value, decrypted if possible."""
        value = version.value
        if value.startswith(keys.ENCRYPTED):
            with contextlib.suppress(Undecodable):
                return encryption.decrypt(version.key, value, self._keyring)
        return value

    def document(self, version: Version, warnings: Warnings | None = None) -> Object | None:
        """Return an object with its secrets, or a plain key and its value. Return None if it is unreadable."""
        if not (name := self.names[version.key]):
            return _field("key", version.key) | _field("value", version.value)
        decoded = decoding.decode(version.key, version.value, self._keyring)
        obj, problems = decoded.object, [problem.text for problem in decoded.problems]
        if obj and (name.group, name.kind) == ("", "Secret") and not fields.is_secret(obj):
            obj, problems = None, ["the value is not a Secret"]
        for problem in problems:
            if warnings:
                warnings.add("object-unreadable", problem if obj else f"not shown: {problem}", name.title)
        return obj

    def is_stray_secret(self, version: Version) -> bool:
        """Return whether a plain key holds a Secret, as it does after being copied with etcdctl."""
        return not self.names[version.key] and keys.type_of(version.value) == ("v1", "Secret")


def key_text(key: bytes) -> str:
    """Return a key as it is shown and can be typed, with escapes for control characters and invalid UTF-8."""
    return key.decode(errors="backslashreplace").translate(_ESCAPES)


def count_kinds(objects: Iterable[Identity]) -> dict[str, int]:
    """Count objects by kind, in alphabetical order."""
    return dict(sorted(Counter(item.kind for item in objects).items()))


def _with_titles(text: str, titles: list[str]) -> str:
    """Name the objects that a warning is about. A long list must not hide the reason."""
    if len(titles) > _MAX_LEADING_TITLES:
        return f"{text} ({len(titles)} objects: {abridged(titles)})"
    return f"{abridged(titles)}: {text}" if titles else text


def _field(name: str, data: bytes) -> Object:
    try:
        return {name: data.decode()}
    except UnicodeDecodeError:
        return {f"{name}Base64": base64.b64encode(data).decode()}
