"""Change values in a YAML document while preserving comments, quotes, line endings, encoding and later documents."""

import contextlib
import json
import re
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

from requorum.base.errors import RequorumError
from requorum.deployments import hostfile
from requorum.deployments.goyaml.document import Document, Node, parse_unquoted

_NEEDS_NO_QUOTES = re.compile(r"(?:--)?[\w/][\w/.,:=@+-]*(?<!:)", re.ASCII)
_NEEDS_ESCAPE = re.compile("[\x7f-\x9f\u2028\u2029\ufeff\ufffe\uffff]")
_LINE_END = re.compile(r"[\r\n]|\Z")


class _Splice(NamedTuple):
    start: int
    end: int
    text: str


def edit(document: Document, wanted: Any) -> bytes:
    """Return the file's bytes, edited so that the document's value equals ``wanted``.

    The result is verified by parsing it again. If an unusual layout prevents a minimal edit, the document is rewritten
    as JSON, which is valid YAML. Comments are then lost, which is acceptable because callers keep the original file.
    """
    with contextlib.suppress(RequorumError):
        detached = _detach_aliases(document, wanted)
        result = _apply(detached, _splices(detached, detached.root, wanted, in_flow=False))
        if _has_value(result.root, wanted):
            return result.encoded()
    return hostfile.encode(_format_json(wanted, indent=2) + "\n")


def _has_value(node: Node, wanted: Any) -> bool:
    return json.dumps(node.plain(), sort_keys=True) == json.dumps(wanted, sort_keys=True)  # == treats 1 as True


def _detach_aliases(document: Document, wanted: Any) -> Document:
    """Expand each alias whose anchor is about to change, so that the alias keeps its value."""
    splices = list(_splices(document, document.root, wanted, in_flow=False))
    copies = []
    for alias in document.aliases:
        anchor = alias.anchor or alias
        end = _end_of_line(document.text, anchor.end)
        if any(splice.start <= end and anchor.start <= splice.end for splice in splices):
            copies.append(_Splice(alias.start, alias.end, _format_json(alias.plain())))
    return _apply(document, copies)


def _apply(document: Document, splices: Iterable[_Splice]) -> Document:
    pieces, position = [], 0
    for splice in sorted(splices, key=lambda splice: splice.start):
        pieces += [document.text[position : splice.start], splice.text]
        position = splice.end
    return document.with_text("".join(pieces) + document.text[position:]) if pieces else document


def _splices(document: Document, node: Node, wanted: Any, *, in_flow: bool) -> Iterator[_Splice]:
    if _has_value(node, wanted):
        return
    old, flow = node.value, node.indent is None
    editable = node.anchor is None and type(old) is type(wanted)
    if editable and isinstance(old, dict) and old.keys() <= wanted.keys():
        added = []
        for key, value in wanted.items():
            if key in old and not old[key].merged:
                yield from _splices(document, old[key], value, in_flow=flow)
            elif key not in old or not _has_value(old[key], value):
                added.append(f"{_format_value(key, flow)}: {_format_value(value, flow)}")
        yield from _append(document.text, node, added)
    elif editable and isinstance(old, list) and len(old) <= len(wanted):
        for child, value in zip(old, wanted, strict=False):
            yield from _splices(document, child, value, in_flow=flow)
        dash = "" if flow else "- "
        yield from _append(document.text, node, [dash + _format_value(value, flow) for value in wanted[len(old) :]])
    else:
        yield _replace(document.text, node, wanted, in_flow)


def _replace(text: str, node: Node, wanted: Any, in_flow: bool) -> _Splice:
    old = text[node.start : node.end].rstrip()  # a block scalar includes its line ends
    new = _format_value(wanted, in_flow or old.startswith('"'))
    if old.startswith("'") and isinstance(wanted, str) and wanted.isprintable():
        new = "'" + wanted.replace("'", "''") + "'"
    space = " " if not old or node.indent is not None else ""
    return _Splice(node.start, node.start + len(old), space + new)


def _append(text: str, node: Node, entries: list[str]) -> Iterator[_Splice]:
    if not entries:
        return
    if node.indent is None:
        yield _Splice(node.tail, node.tail, (", " if node.value else "") + ", ".join(entries))
        return
    newline = hostfile.line_end(text)
    lines = newline.join(" " * node.indent + entry for entry in entries)
    if text[node.tail - 1] in "\r\n":
        yield _Splice(node.tail, node.tail, lines + newline)
    else:
        end = _end_of_line(text, node.tail)
        yield _Splice(end, end, newline + lines)


def _end_of_line(text: str, position: int) -> int:
    return next(_LINE_END.finditer(text, position)).start()


def _format_value(value: Any, quote: bool) -> str:
    if not quote and isinstance(value, str) and _NEEDS_NO_QUOTES.fullmatch(value) and parse_unquoted(value) == value:
        return value
    return _format_json(value)


def _format_json(value: Any, indent: int | None = None) -> str:
    text = json.dumps(value, ensure_ascii=False, indent=indent)
    return _NEEDS_ESCAPE.sub(lambda match: f"\\u{ord(match[0]):04x}", text)
