"""Parse YAML and JSON the way Ansible does.

The syntax is YAML 1.1 with the tags ``!vault`` and ``!unsafe``. If a key is repeated, its last value wins.
"""

import datetime
import json
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import yaml

from requorum.base.user_input import input_files
from requorum.base.user_input.input_files import Malformed, OverLimit
from requorum.inventory import yaml_tree
from requorum.inventory.ansible.values import VAULTED, NonStringKey, Unsafe
from requorum.inventory.yaml_tree import CORE, ListNode, MapNode, Node, ScalarNode

_RESOLVER: Any = yaml.resolver.Resolver()
_CONSTRUCTOR = yaml.constructor.SafeConstructor()
_SCALAR_TYPES = ("null", "bool", "int", "float", "timestamp", "binary")
_MAX_DIGITS = 4300
"""The maximum length of a YAML integer. The limit is needed because parsing an integer takes quadratic time.

Python enforces the same limit for decimal integers, but that does not cover YAML's base-60 integers.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Document:
    """A parsed file. ``lines`` maps the ``id()`` of each mapping in ``value`` to its first line number."""

    value: object
    lines: Mapping[int, int]

    def line_of(self, value: object) -> int:
        """Return the line number on which a mapping starts, or 0 if it is unknown."""
        return self.lines.get(id(value), 0)


def decode(raw: bytes) -> str:
    """Decode a file as Ansible does, escaping invalid bytes and keeping any byte order mark.

    Raises Malformed for UTF-16 and UTF-32.
    """
    if (encoding := input_files.encoding_of(raw)) != "UTF-8":
        raise Malformed(f"Ansible does not read {encoding}; save the file as UTF-8", 1)
    return raw.decode(errors="surrogateescape")


def explain_bom(text: str, err: Malformed) -> Malformed:
    """Return ``err``, or a clearer error if a byte order mark broke the first line of ``text``."""
    if err.line == 1 and text.startswith("\ufeff"):
        return type(err)(
            "Ansible does not accept a byte order mark (BOM) in this file; save it as UTF-8 without a BOM", 1
        )
    return err


def parse(raw: bytes) -> Document:
    """Parse a file as JSON, falling back to YAML. Raises Malformed with the line number.

    Mapping keys that are not strings are converted to NonStringKey.
    """
    text = decode(raw)
    input_files.decode(raw)  # unlike INI, these formats must be valid UTF-8
    try:
        value = parse_json(text)
    except OverLimit:
        raise
    except ValueError:
        builder, tree = _Builder(), yaml_tree.parse(text)
        return Document(value=None if tree is None else builder.value(tree, unsafe=False), lines=builder.lines)
    return Document(value=value, lines={})


def parse_json(text: str) -> Any:
    """Parse JSON and decode Ansible's markers for encrypted and unsafe values. Raises ValueError or OverLimit."""
    try:
        value = json.loads(text, object_hook=_decode_markers)
    except RecursionError as err:
        raise OverLimit(input_files.TOO_DEEP) from err
    input_files.check_depth(value)
    return value


def _decode_markers(mapping: dict[str, object]) -> object:
    if "__ansible_vault" in mapping:
        return VAULTED
    return Unsafe(mapping["__ansible_unsafe"]) if "__ansible_unsafe" in mapping else mapping


class _Builder:
    """A converter from YAML nodes to Python values. A collection that several aliases refer to is built only once."""

    def __init__(self) -> None:
        self.lines: dict[int, int] = {}
        self._built: dict[Node, object] = {}

    def value(self, node: Node, *, unsafe: bool) -> Any:
        if node.tag in ("!vault", "!vault-encrypted"):
            return VAULTED
        unsafe = unsafe or node.tag == "!unsafe"
        if isinstance(node, ScalarNode):
            return _scalar(node, unsafe=unsafe)
        if node not in self._built:
            self._built[node] = self._collection(node, unsafe=unsafe)
        return self._built[node]

    def _collection(self, node: ListNode | MapNode, *, unsafe: bool) -> object:
        kind = node.tag.removeprefix(CORE)
        if isinstance(node, MapNode) and kind in ("", "!unsafe", "map", "python/dict", "set"):
            pairs = self._mapping(node, unsafe=unsafe)
            self.lines[id(pairs)] = node.line
            return list(pairs) if kind == "set" else pairs
        if isinstance(node, ListNode) and kind in ("", "!unsafe", "seq", "omap", "pairs"):
            items = [self.value(item, unsafe=unsafe) for item in node.items]
            if kind in ("omap", "pairs"):
                return [[key, value] for item in items if isinstance(item, dict) for key, value in item.items()]
            return items
        raise Malformed(f"unsupported YAML tag {node.tag!r}", node.line)

    def _mapping(self, node: MapNode, *, unsafe: bool) -> dict[str, object]:
        pairs: dict[str, object] = {}
        for source in yaml_tree.merge_sources(node):
            included = self.value(source, unsafe=unsafe)
            if not isinstance(included, dict):
                raise Malformed("the merge key '<<' must refer to a mapping", node.line)
            pairs.update(included)
        for key, value in node.pairs:
            if not yaml_tree.is_merge(key):
                pairs[_key(key)] = self.value(value, unsafe=unsafe)
        return pairs


def _key(node: Node) -> str:
    if not isinstance(node, ScalarNode):
        raise Malformed(
            "a YAML mapping key must be a string or a number; put quotes around a value that starts with '{{'",
            node.line,
        )
    if _type(node) in ("str", "python/unicode", "value"):
        return node.text
    key = _scalar(node, unsafe=False)
    return NonStringKey(key if isinstance(key, str) else json.dumps(key))


def _type(node: ScalarNode) -> str:
    """Return the name of a scalar's type. Ansible infers the type of an ``!unsafe`` scalar even if it is quoted."""
    implicit = node.plain or node.tag == "!unsafe"
    tag: str = _RESOLVER.resolve(yaml.ScalarNode, node.text, (True, False)) if implicit else node.tag
    return tag.removeprefix(CORE) or "str"


def _scalar(node: ScalarNode, *, unsafe: bool) -> object:
    """Return a scalar's value, in the form that ``ansible-inventory`` prints."""
    kind = _type(node)
    if kind in ("str", "python/unicode"):
        return Unsafe(node.text) if unsafe else node.text
    if kind not in _SCALAR_TYPES:
        problem = f"{node.text} must be in quotes" if node.plain else f"unsupported YAML tag {node.tag!r}"
        raise Malformed(problem, node.line)
    try:
        if kind == "int" and len(node.text) > _MAX_DIGITS:
            raise OverflowError
        value = _CONSTRUCTOR.yaml_constructors[CORE + kind](_CONSTRUCTOR, yaml.ScalarNode(CORE + kind, node.text))
        str(value)  # fails for an integer that is too long to print
    except (yaml.YAMLError, LookupError, ValueError, OverflowError, AttributeError) as err:
        raise Malformed(f"{node.text[:80]!r} is not a valid {kind}", node.line) from err
    if isinstance(value, bytes):
        return value.decode(errors="surrogateescape")
    return value.isoformat() if isinstance(value, datetime.date) else value
