"""Parse the first YAML document in a file into nodes that record their source positions.

Scalars are typed as in go-yaml v2, with YAML 1.1 booleans and Go numbers but no dates or base-60 numbers.

The rules follow go-yaml, which differs from Python's loaders. A repeated key replaces the earlier one, a merge (``<<``)
overrides the keys before it, and later documents are never parsed.
"""

import base64
import bisect
import codecs
import functools
import io
import itertools
import json
import math
import re
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Any

import yaml

from requorum.base.errors import RequorumError
from requorum.deployments import hostfile, valuetypes

Scalar = str | bool | int | float | None
TAG = "tag:yaml.org,2002:"
_MEANINGS: tuple[tuple[str, Scalar], ...] = (
    ("y Y yes Yes YES on On ON true True TRUE", True),
    ("n N no No NO off Off OFF false False FALSE", False),
    ("~ null Null NULL", None),
    (".inf .Inf .INF +.inf +.Inf +.INF", math.inf),
    ("-.inf -.Inf -.INF", -math.inf),
    (".nan .NaN .NAN", math.nan),
)
_WORDS: dict[str, Scalar] = {"": None, **{word: value for words, value in _MEANINGS for word in words.split()}}
_FLOAT = re.compile(r"[-+]?(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][-+]?[0-9]+)?")
_TYPES: dict[str, tuple[type, ...]] = {"bool": (bool,), "int": (int,), "float": (int, float), "null": (type(None),)}
MAX_DEPTH = 100
MAX_VALUES = 50_000
"""The maximum number of values after expanding aliases. A few lines of nested aliases could otherwise exhaust memory."""
_CACHED_FILES = 64
"""The number of parsed files to cache, enough for a cluster of seven hosts.

Without the cache, a recovery would parse manifests about a hundred times.
"""
_ENCODINGS = {codecs.BOM_UTF8: "utf-8", codecs.BOM_UTF16_LE: "utf-16-le", codecs.BOM_UTF16_BE: "utf-16-be"}


_LOADER = getattr(yaml, "CBaseLoader", yaml.BaseLoader)
_JSON_TOKEN = re.compile(r'"(?:[^"\\]|\\.)*"|[{}\[\]]|[^\s,:{}\[\]"]+')
_GO_BUFFER = 512
_MAX_RESTARTS = 20


@dataclass(frozen=True, slots=True, kw_only=True)
class Node:
    """A parsed YAML scalar, list or mapping. ``start`` and ``end`` are its offsets in the document's text.

    - ``line``: the line number of the node's key, or of the node itself if it has no key
    - ``indent``: the column of a block collection's entries
    - ``tail``: the offset at which a collection's last entry ends
    - ``anchor``: for an alias, the node that it refers to
    - ``merged``: whether the value came from a ``<<`` merge
    - ``size``: the number of values in the node
    - ``height``: the number of nesting levels in the node
    """

    value: Any
    start: int
    end: int
    line: int
    indent: int | None = None
    tail: int = 0
    anchor: "Node | None" = None
    merged: bool = False
    size: int = 1
    height: int = 0

    def plain(self) -> Any:
        """Convert the node recursively to ordinary Python values."""
        if isinstance(self.value, dict):
            return {key: node.plain() for key, node in self.value.items()}
        return [node.plain() for node in self.value] if isinstance(self.value, list) else self.value

    def items_of(self, key: str) -> "list[Node]":
        """Return the items of the list under ``key``, or an empty list if the key is missing or null."""
        return (self.value[key].value or []) if key in self.value else []


@dataclass(frozen=True, slots=True, kw_only=True)
class Document:
    """A parsed file. ``text`` is the whole file without its byte order mark. Callers must not change the nodes."""

    path: str
    text: str
    bom: bytes
    is_json: bool
    root: Node
    aliases: tuple[Node, ...]
    repeated_line: int
    """The line number of a duplicate key, or 0 if there is none."""

    def with_text(self, text: str) -> "Document":
        """Parse ``text`` as a new version of this file. Raises RequorumError if it is invalid."""
        return _parse(text, self.path, self.bom, self.is_json)

    def encoded(self) -> bytes:
        """Return the file's bytes."""
        encoding = _ENCODINGS.get(self.bom, "utf-8")
        return self.bom + self.text.encode(encoding, "surrogateescape")


@functools.lru_cache(maxsize=_CACHED_FILES)
def load(raw: bytes, path: str, *, detect_json: bool = False) -> Document:
    """Parse a file, raising RequorumError if it is invalid.

    With ``detect_json``, a file that starts with ``{`` is parsed as strict JSON, as in Kubernetes.
    """
    hostfile.check_size(raw, path)
    bom = next((mark for mark in _ENCODINGS if raw.startswith(mark)), b"")
    encoding = _ENCODINGS.get(bom, "utf-8")
    try:
        text = raw[len(bom) :].decode(encoding, "surrogateescape" if encoding == "utf-8" else "strict")
    except UnicodeDecodeError as err:
        raise RequorumError(f"{path}: invalid YAML: malformed UTF-16", hint="save the file as UTF-8") from err
    return _parse(text, path, bom, detect_json and not bom and text.lstrip().startswith("{"))


def _parse(text: str, path: str, bom: bytes, is_json: bool) -> Document:
    builder = _Builder(text, path, is_json)
    hint = "fix that line and rerun the command"
    try:
        root = builder.root(json_events(text) if is_json else yaml_events(text))
        json.dumps(root.plain(), allow_nan=False)
    except RecursionError as err:
        raise _depth_error(path) from err
    except json.JSONDecodeError as err:
        raise RequorumError(f"{path}:{err.lineno}: invalid JSON: {err.msg}", hint=hint) from err
    except yaml.reader.ReaderError as err:
        line = hostfile.encode(text).count(b"\n", 0, err.position) + 1
        raise RequorumError(f"{path}:{line}: invalid YAML: {err.reason}", hint="save the file as UTF-8 text") from err
    except yaml.MarkedYAMLError as err:
        line = builder.line_at(err.problem_mark.index if err.problem_mark else 0)
        raise RequorumError(f"{path}:{line}: invalid YAML: {err.problem}", hint=hint) from err
    except ValueError as err:
        raise RequorumError(f"{path}:{builder.nonfinite_line or builder.line}: invalid YAML: {err}", hint=hint) from err
    return Document(
        path=path,
        text=text,
        bom=bom,
        is_json=is_json,
        root=root,
        aliases=tuple(builder.aliases),
        repeated_line=builder.repeated_line,
    )


def _depth_error(location: str) -> hostfile.OverLimit:
    return hostfile.OverLimit(location, f"nested too deeply: the limit is {MAX_DEPTH} levels")


class _Builder:
    """A builder that converts parser events to nodes and stops as soon as a size or depth limit is exceeded."""

    def __init__(self, text: str, path: str, is_json: bool) -> None:
        self._text, self._path, self._is_json = text, path, is_json
        self._breaks = [match.end() for match in re.finditer(r"\r\n?|\n", text)]
        self._anchors: dict[str, Node] = {}
        self._count = 0
        self.aliases: list[Node] = []
        self.line = 1
        self.nonfinite_line = 0
        self.repeated_line = 0

    def line_at(self, index: int) -> int:
        return bisect.bisect_right(self._breaks, index) + 1

    def root(self, events: Iterator[Any]) -> Node:
        for event in events:
            if isinstance(event, yaml.NodeEvent):
                node = self._node(event, events, 0)
                next(events, None)  # surface any syntax error before the end of the document
                return node
        return Node(value=None, start=len(self._text), end=len(self._text), line=1)

    def _count_values(self, values: int, depth: int) -> None:
        self._count += values
        if depth > MAX_DEPTH:
            raise _depth_error(f"{self._path}:{self.line}")
        if self._count > MAX_VALUES:
            raise hostfile.OverLimit(
                self._path, f"the file exceeds the limit of {MAX_VALUES} values after expanding aliases"
            )

    def _node(self, event: Any, events: Iterator[Any], depth: int) -> Node:
        start, end = event.start_mark.index, event.end_mark.index
        self.line = self.line_at(start)
        if isinstance(event, yaml.AliasEvent):
            anchor = self._anchors.get(str(event.anchor))
            if anchor is None:
                raise ValueError("an alias refers to an unknown anchor, or to the value that contains it")
            self._count_values(anchor.size, depth + anchor.height)
            self.aliases.append(replace(anchor, start=start, end=end, line=self.line, anchor=anchor, indent=None))
            return self.aliases[-1]
        self._anchors.pop(event.anchor, None)
        if isinstance(event, yaml.ScalarEvent):
            self._count_values(1, depth)
            node = Node(value=self._scalar(event), start=start, end=end, line=self.line)
        else:
            node = self._collection(event, events, depth + 1)
        if event.anchor:
            self._anchors.setdefault(event.anchor, node)
        return node

    def _scalar(self, event: Any) -> Scalar:
        if event.tag:
            return _parse_tagged(event.value, event.tag)
        value = event.value if event.style else parse_unquoted(event.value)
        if isinstance(value, float) and not math.isfinite(value):
            self.nonfinite_line = self.line
        return value

    def _collection(self, opening: Any, events: Iterator[Any], depth: int) -> Node:
        self._count_values(1, depth)
        line, children = self.line, []
        while not isinstance(event := next(events), yaml.CollectionEndEvent):
            children.append(self._node(event, events, depth))
        is_list, mark = isinstance(opening, yaml.SequenceStartEvent), opening.end_mark
        tail = children[-1].end if children else mark.index
        after_dash = is_list and not self._text.startswith("-", mark.index)  # the list is not indented under its key
        return Node(
            value=children if is_list else self._mapping(children),
            start=opening.start_mark.index,
            end=event.end_mark.index if opening.flow_style and event.end_mark else tail,
            line=line,
            indent=None if opening.flow_style else mark.column - after_dash,
            tail=tail,
            size=1 + sum(child.size for child in children),
            height=1 + max((child.height for child in children), default=0),
        )

    def _mapping(self, children: list[Node]) -> dict[str, Node]:
        entries: dict[str, Node] = {}
        for key, node in zip(children[::2], children[1::2], strict=True):
            self.line = key.line
            if key.value == "<<" and self._text[key.end - 1] == "<":
                for source in reversed(node.value) if isinstance(node.value, list) and not node.anchor else [node]:
                    if not isinstance(source.value, dict):
                        raise ValueError("the merge key << requires a mapping or a list of mappings")
                    entries.update({name: replace(child, merged=True) for name, child in source.value.items()})
            elif key.value is None or isinstance(key.value, dict | list):
                raise ValueError("a key must be a string, a number or a boolean")
            else:
                name = key.value if isinstance(key.value, str) else json.dumps(key.value)
                if name in entries:
                    self.repeated_line = key.line
                entries[name] = replace(_overlay(entries.get(name), node) if self._is_json else node, line=key.line)
        return entries


def _overlay(old: Node | None, new: Node) -> Node:
    """Merge the values of a repeated JSON key as Go does, with the later value taking precedence."""
    if old and isinstance(old.value, dict) and isinstance(new.value, dict):
        later = {key: _overlay(old.value.get(key), node) for key, node in new.value.items()}
        return replace(new, value=old.value | later)
    if old and isinstance(old.value, list) and isinstance(new.value, list):
        return replace(new, value=[*map(_overlay, old.value, new.value), *new.value[len(old.value) :]])
    return old if old and new.value is None and isinstance(old.value, str) else new


class _Chunks(io.BytesIO):
    """A byte stream that is read in chunks of the same size as go-yaml's input buffer.

    This makes libyaml stop reading where go-yaml does. Neither parser then sees invalid bytes that appear long after
    the end of the first document.
    """

    def read(self, _: int | None = -1, /) -> bytes:
        return super().read(_GO_BUFFER)


def json_events(text: str) -> Iterator[Any]:
    """Yield YAML parser events for JSON text. libyaml is not used, because it rejects JSON's surrogate pairs."""
    json.loads(text)
    for match in _JSON_TOKEN.finditer(text):
        lexeme = match[0]
        start, end = (yaml.Mark("", index, 0, 0, None, 0) for index in match.span())
        if lexeme in "{[":
            yield (yaml.MappingStartEvent if lexeme == "{" else yaml.SequenceStartEvent)(
                None, None, True, start, end, True
            )
        elif lexeme in "}]":
            yield yaml.CollectionEndEvent(start, end)
        else:
            yield yaml.ScalarEvent(None, None, (False, True), json.loads(lexeme), start, end, '"')


def yaml_events(text: str) -> Iterator[Any]:
    """Yield the parser events for ``text``. Raises YAMLError for invalid YAML.

    As in go-yaml, backslash-escaped slashes are invalid, and a value in a flow collection must be quoted if it contains
    ``?``.
    """
    flow = [False]
    for event in _libyaml_events(text):
        if isinstance(event, yaml.CollectionStartEvent):
            flow.append(bool(event.flow_style))
        elif isinstance(event, yaml.CollectionEndEvent):
            flow.pop()
        elif isinstance(event, yaml.ScalarEvent):
            _adjust_scalar(event, text, in_flow=flow[-1])
        yield event


def _adjust_scalar(event: Any, text: str, *, in_flow: bool) -> None:
    source = text[event.start_mark.index : event.end_mark.index]
    escapes = re.findall(r"\\(.)", source) if event.style == '"' else []
    if "/" in escapes:
        raise yaml.MarkedYAMLError(problem="unknown escape \\/", problem_mark=event.start_mark)
    if in_flow and not event.style and "?" in event.value:
        raise yaml.MarkedYAMLError(
            problem="inside brackets or braces, a value that contains '?' must be quoted", problem_mark=event.start_mark
        )
    if "'" in escapes:
        events = yaml.parse(_replace_apostrophes(source, "'"), Loader=_LOADER)
        event.value = next(parsed.value for parsed in events if isinstance(parsed, yaml.ScalarEvent))


def _libyaml_events(text: str) -> Iterator[Any]:
    """Yield libyaml's events for ``text``, but accept backslash-escaped apostrophes as go-yaml does."""
    yielded = 0
    for restarts in itertools.count():
        try:
            for event in itertools.islice(yaml.parse(_Chunks(hostfile.encode(text)), Loader=_LOADER), yielded, None):
                yielded += 1
                yield event
            return
        except yaml.scanner.ScannerError as err:
            string = _JSON_TOKEN.match(text, err.context_mark.index) if err.context_mark else None
            if not string or not string[0].startswith('"') or "\\'" not in string[0] or restarts == _MAX_RESTARTS:
                raise
            # libyaml rejects the escape, so parse again with a placeholder of the same length.
            text = text[: string.start()] + _replace_apostrophes(string[0], "__") + text[string.end() :]


def _replace_apostrophes(source: str, replacement: str) -> str:
    return re.sub(r"\\(.)", lambda match: replacement if match[1] == "'" else match[0], source)


def parse_unquoted(text: str) -> Scalar:
    """Return the value of an unquoted, untagged scalar. A float such as 1.0 becomes an integer, as in Go's JSON output."""
    if text in _WORDS:
        return _WORDS[text]
    digits = text if text.startswith("_") else text.replace("_", "")
    integer = valuetypes.parse_int(digits)
    if integer is not None and -(1 << 63) <= integer < 1 << 64:
        return integer
    if _FLOAT.fullmatch(digits) and math.isfinite(number := float(digits)):
        return int(number) if number.is_integer() else number
    return text


def _parse_tagged(text: str, tag: str) -> Scalar:
    """Return the value of a tagged scalar, or its text if the tag is unknown. Raises ValueError on a type mismatch."""
    name = tag.removeprefix(TAG)
    if name == "binary":
        return base64.b64decode(text.replace("\n", ""), validate=True).decode(errors="replace")
    if name not in _TYPES:
        return text
    value = parse_unquoted(text)
    if type(value) not in _TYPES[name]:
        raise ValueError(f"the value is not valid for the tag !!{name}")
    return value
