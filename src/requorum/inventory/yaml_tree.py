"""Parse YAML into a tree that keeps each scalar's text and line number.

In ``requorum.yaml``, scalars keep their text, and a repeated key is an error.

The tree is built from parser events, so that size and depth limits apply during parsing. PyYAML's own tree builder has
no depth limit and could overflow the C stack.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

import yaml

from requorum.base.user_input import times_and_names
from requorum.base.user_input.input_files import MAX_DEPTH, TOO_DEEP, Malformed, OverLimit
from requorum.inventory import limits
from requorum.inventory.fields import Keys, Unquoted, describe

CORE = "tag:yaml.org,2002:"
_LOADER = getattr(yaml, "CBaseLoader", yaml.BaseLoader)
_CHARACTERS_PER_VALUE = 100
_MAX_SLOW_CHARACTERS = 512 << 10
_MISREAD_BY_1_1 = re.compile(r"[\[{,]\s*:\S|(?<!\S)&[\w-]+[:?%@`]")
"""A pattern for punctuation that is syntax in YAML 1.1, but part of a scalar or an anchor in YAML 1.2."""
_ODD_SPACE = re.compile("(?:^ *+-?|:)([\u00a0\u2000-\u200b\u202f\u3000])")
_NULL = ("", "~", "null", "Null", "NULL")
_NOT_A_STRING = re.compile(
    r"true|True|TRUE|false|False|FALSE|\.(?:nan|NaN|NAN)"
    r"|[-+]?(?:0b[01_]+|0o[0-7_]+|0x[0-9a-fA-F_]+|\.(?:inf|Inf|INF)|[0-9][0-9_]*+(?:\.[0-9_]*+)?(?:[eE][-+]?[0-9]+)?|\.[0-9]+)"
)
_TAGS = ("", *(CORE + name for name in ("map", "seq", "str", "int", "float", "bool", "null", "timestamp")))


@dataclass(slots=True, eq=False)
class ScalarNode:
    """A YAML scalar. It is ``plain`` if it has no quotes and no tag, in which case its type is inferred from its text."""

    line: int
    tag: str
    text: str
    plain: bool


@dataclass(slots=True, eq=False)
class ListNode:
    """A YAML sequence."""

    line: int
    tag: str
    items: "list[Node]"


@dataclass(slots=True, eq=False)
class MapNode:
    """A YAML mapping that preserves duplicate keys and merge keys."""

    line: int
    tag: str
    pairs: "list[tuple[Node, Node]]"


Node = ScalarNode | ListNode | MapNode


def parse(text: str, *, skip_empty: bool = False) -> Node | None:
    """Parse one document with PyYAML, as Ansible does. Return None if it is empty, and raise Malformed if invalid.

    With ``skip_empty``, empty documents around it are ignored, which Ansible does not do.
    """
    try:
        return _Composer(yaml.parse(text, _LOADER), unique_anchors=True).document(skip_empty=skip_empty)
    except yaml.reader.ReaderError as err:
        character = chr(err.character)
        line = text.count("\n", 0, text.find(character)) + 1
        raise Malformed(f"invalid YAML: the character {character!r} is not allowed", line) from err
    except Malformed:
        raise
    except (yaml.YAMLError, ValueError, OverflowError) as err:
        raise _syntax_error(err) from err


def parse_1_2(text: str) -> Node | None:
    """Parse one YAML 1.2 document, or raise Malformed. This parser is much slower than libyaml.

    It is the only use of ruamel.yaml. Released versions accept inventories that libyaml rejects or misreads.
    """
    from ruamel.yaml import YAML
    from ruamel.yaml.error import YAMLError

    try:
        return _Composer(YAML(typ="safe", pure=True).parse(text), unique_anchors=False).document(skip_empty=True)
    except Malformed:
        raise
    except (YAMLError, ValueError, OverflowError, AssertionError) as err:  # ruamel asserts the %YAML version
        raise _syntax_error(err) from err


def is_merge(key: Node) -> bool:
    """Return whether a mapping key is ``<<``."""
    return key.tag == CORE + "merge" or (isinstance(key, ScalarNode) and key.plain and key.text == "<<")


def merge_sources(node: MapNode) -> Iterator[MapNode]:
    """Yield the mappings that ``node`` merges with ``<<``, lowest precedence first.

    Raises Malformed if a merged value is not a mapping.
    """
    for key, value in node.pairs:
        if is_merge(key):
            for source in reversed(value.items) if isinstance(value, ListNode) else [value]:
                if not isinstance(source, MapNode):
                    raise Malformed("the merge key '<<' must refer to a mapping", key.line)
                yield source


def _syntax_error(err: Exception) -> Malformed:
    mark = getattr(err, "problem_mark", None)
    problem = getattr(err, "problem", None) or " ".join(str(err).split())[:200]
    return Malformed(f"invalid YAML: {problem}", mark.line + 1 if mark else 0)


class _Composer:
    """A tree builder for the events of PyYAML or ruamel.yaml, whose event classes have the same names and fields."""

    def __init__(self, events: Iterator[Any], *, unique_anchors: bool) -> None:
        self.events = events
        self.unique_anchors = unique_anchors
        self.values = 0
        self.anchors: dict[str, tuple[Node, int, int] | None] = {}
        """The node, nesting depth and value count for each YAML anchor, or None while its node is being parsed."""

    def document(self, *, skip_empty: bool) -> Node | None:
        root = None
        for event in self.events:
            if type(event).__name__ == "DocumentStartEvent":
                first = next(self.events)
                if skip_empty and type(first).__name__ == "ScalarEvent" and first.implicit[0] and not first.value:
                    continue
                if root is not None:
                    raise Malformed("found a second YAML document; only one is allowed", event.start_mark.line + 1)
                root, _ = self.node(first, 0)
        return root

    def node(self, event: Any, depth: int) -> tuple[Node, int]:
        """Return the node that starts with ``event``, and the number of nesting levels in the node."""
        kind, line, anchor = type(event).__name__, event.start_mark.line + 1, event.anchor
        if kind == "AliasEvent":
            return self.alias(anchor, line, depth)
        if anchor:
            if self.unique_anchors and anchor in self.anchors:
                raise Malformed(f"invalid YAML: the anchor &{anchor} is defined twice", line)
            self.anchors[anchor] = None
        before, tag = self.values, "" if event.tag in (None, "!") else event.tag
        node: Node
        if kind == "ScalarEvent":
            node, height = ScalarNode(line, tag, event.value, event.implicit[0]), 0
            self.values += len(event.value) // _CHARACTERS_PER_VALUE
        else:
            items, height = self.children(line, depth + 1)
            if kind == "SequenceStartEvent":
                node = ListNode(line, tag, items)
            else:
                node = MapNode(line, tag, list(zip(items[::2], items[1::2], strict=True)))
        self.values += 1
        limits.YAML_VALUES.check(self.values, line)
        if anchor:
            self.anchors[anchor] = node, height, self.values - before
        return node, height

    def children(self, line: int, depth: int) -> tuple[list[Node], int]:
        if depth > MAX_DEPTH:
            raise OverLimit(TOO_DEEP, line)
        items, tallest = [], 0
        for event in self.events:
            if type(event).__name__ in ("MappingEndEvent", "SequenceEndEvent"):
                break
            child, height = self.node(event, depth)
            items.append(child)
            tallest = max(tallest, height)
        return items, tallest + 1

    def alias(self, anchor: str, line: int, depth: int) -> tuple[Node, int]:
        if anchor not in self.anchors:
            raise Malformed(f"invalid YAML: the alias *{anchor} refers to an undefined anchor", line)
        target = self.anchors[anchor]
        if target is None:
            raise OverLimit(f"the alias *{anchor} refers to a value that contains the alias itself", line)
        node, height, values = target
        if depth + height > MAX_DEPTH:
            raise OverLimit(TOO_DEEP, line)
        self.values += values
        limits.YAML_VALUES.check(self.values, line)
        return node, height


def parse_native(text: str) -> Node | None:
    """Parse YAML text with libyaml, falling back to a slower parser for YAML 1.2 syntax.

    Raises Malformed if the text is invalid.
    """
    if len(text) > _MAX_SLOW_CHARACTERS:
        return parse(text, skip_empty=True)
    try:
        tree = parse(text, skip_empty=True)
    except OverLimit:
        raise
    except Malformed as first:
        try:
            return parse_1_2(text)
        except Malformed as second:
            error = second if second.line >= first.line else first
            raise _odd_space(text) or _unquoted_at_sign(text, error.line) or error from None
    return parse_1_2(text) if _MISREAD_BY_1_1.search(text) else tree


def _unquoted_at_sign(text: str, number: int) -> Malformed | None:
    """Return an error for a value such as @daily on line ``number``. YAML reserves its first character."""
    line = "".join(text.split("\n")[number - 1 : number])
    if re.search(r":\s+@", line.partition("#")[0]):
        return Malformed("invalid YAML: put a value that starts with @ in quotes, as in '@daily'", number)
    return None


def _odd_space(text: str) -> Malformed | None:
    """Return an error for a character that only looks like a space, in an indentation or after a colon or hyphen."""
    for number, line in enumerate(text.split("\n"), 1):
        if match := _ODD_SPACE.search(line.partition("#")[0]):
            return Malformed(
                f"invalid YAML: replace {times_and_names.name_of(match[1])} with an ordinary space", number
            )
    return None


def value_of(node: Node | None, keys: Keys = ()) -> object:
    """Convert a YAML tree to dicts, lists, strings and None. Raises Malformed for an invalid tag or key."""
    if node is None:
        return None
    if node.tag not in _TAGS:
        raise Malformed(f"{describe(keys) or 'the file'}: the tag {node.tag!r} is not supported", node.line)
    if isinstance(node, MapNode):
        return _mapping(node, keys)
    if isinstance(node, ListNode):
        return [value_of(item, (*keys, index)) for index, item in enumerate(node.items)]
    if not node.plain and node.tag in ("", CORE + "str"):
        return node.text
    if node.text in _NULL:
        return None
    return Unquoted(node.text) if _NOT_A_STRING.fullmatch(node.text) else node.text


def _mapping(node: MapNode, keys: Keys) -> dict[str, object]:
    values: dict[str, object] = {}
    for source in merge_sources(node):
        values.update(_mapping(source, keys))
    lines: dict[str, int] = {}
    for key, value in node.pairs:
        if not isinstance(key, ScalarNode):
            raise Malformed(f"{describe(keys) or 'the file'}: a key must be a string", key.line)
        if key.text in lines:
            raise Malformed(
                f"{describe((*keys, key.text))}: repeated key, first set on line {lines[key.text]}", key.line
            )
        lines[key.text] = key.line
        if not is_merge(key):
            values[key.text] = value_of(value, (*keys, key.text))
    return values


def line_of(node: Node | None, keys: Keys) -> int:
    """Return the line number of the value at the path ``keys``, or of its nearest ancestor if it is missing."""
    line = node.line if node else 1
    for key in keys:
        if isinstance(node, ListNode) and isinstance(key, int):
            node = node.items[key]
            line = node.line
        elif isinstance(node, MapNode) and (pair := _pair(node, key)):
            line, node = pair[0].line, pair[1]
        else:
            break
    return line


def _pair(node: MapNode, name: str | int) -> tuple[Node, Node] | None:
    for key, value in node.pairs:
        if isinstance(key, ScalarNode) and key.text == name:
            return key, value
    return next(filter(None, (_pair(source, name) for source in reversed([*merge_sources(node)]))), None)
