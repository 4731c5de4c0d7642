"""Read and edit etcd's config file.

etcd converts the YAML to JSON with sorted keys, and Go's JSON decoder matches keys case-insensitively. If keys differ
only in case, the last in sorted order therefore wins, regardless of its position in the file. A null value leaves the
setting unchanged. Types are never coerced, so ``name: 1`` is an error.

The file is YAML or JSON, in UTF-8 or UTF-16. TLS keys count only in their sections.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from requorum.base.errors import RequorumError
from requorum.deployments import valuetypes
from requorum.deployments.goyaml import document, editing
from requorum.deployments.goyaml.document import Document, Node
from requorum.deployments.valuetypes import Kind

_SECTIONS = {"client-transport-security": "", "peer-transport-security": "peer-"}
"""The TLS sections of the config file, mapped to the prefix of the corresponding flags."""
_TOP_KEYS: dict[str, Kind] = {**valuetypes.KEYS, **dict.fromkeys(_SECTIONS, "mapping")}
_TLS_KEYS: dict[str, Kind] = {
    **dict.fromkeys(("cert-file", "key-file", "trusted-ca-file", "client-cert-file", "client-key-file"), "string"),
    **dict.fromkeys(("client-cert-auth", "auto-tls"), "boolean"),
}


@dataclass(frozen=True, slots=True, kw_only=True)
class Entry:
    """One setting in etcd's config file.

    - ``name``: the name of the corresponding flag
    - ``key``: the YAML key as written in the file
    - ``source``: the value as written in the file
    - ``expected``: a description of the values that etcd accepts; empty if the configured value is valid
    """

    name: str
    key: str
    value: Any
    source: str
    line: int
    expected: str


def parse_entries(raw: bytes, path: str) -> list[Entry]:
    """Return the settings in the order in which etcd applies them.

    Raises RequorumError if the file cannot be parsed.
    """
    parsed = _load(raw, path)
    return list(_iter_entries(parsed.text, parsed.root, _TOP_KEYS, ""))


def edit(raw: bytes, changes: Mapping[str, str], path: str) -> bytes:
    """Return the file with top-level settings changed. If a key is repeated, edit the one that takes effect."""
    parsed = _load(raw, path)
    data = parsed.root.plain()
    for name, value in changes.items():
        key = max((key for key in data if _fold_case(key) == name), default=name)
        data[key] = (
            value if valuetypes.KEYS.get(name) not in ("integer", "unsigned", "boolean") else _parse_scalar(value)
        )
    return editing.edit(parsed, data)


def _parse_scalar(text: str) -> int | bool:
    return text == "true" if text in ("true", "false") else int(text)


def _load(raw: bytes, path: str) -> Document:
    parsed = document.load(raw, path)
    if not isinstance(parsed.root.value, dict):
        raise RequorumError(f"{path}: not an etcd config file", hint="the file must contain 'key: value' lines")
    return parsed


def _fold_case(key: str) -> str:
    """Normalize a key for case-insensitive comparison, as Go's JSON decoder does."""
    return key.lower().replace("\u017f", "s")


def _iter_entries(text: str, mapping: Node, kinds: Mapping[str, Kind], prefix: str) -> Iterator[Entry]:
    present = {key: node for key, node in sorted(mapping.value.items()) if node.value is not None}
    winners = {_fold_case(key): key for key in present}
    for key, node in present.items():
        name, value = _fold_case(key), node.plain()
        if name not in kinds:
            continue
        kind = kinds[name]
        if kind in ("urls", "state") and winners[name] != key:
            kind = "string"  # etcd validates only the value that takes effect
        expected = valuetypes.expected_in_file(kind, value)
        if name in _SECTIONS and not expected:
            yield from _iter_entries(text, node, _TLS_KEYS, _SECTIONS[name])
        else:
            source = " ".join(text[node.start : node.end].split())
            yield Entry(name=prefix + name, key=key, value=value, source=source, line=node.line, expected=expected)
