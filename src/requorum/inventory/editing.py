"""Add settings to a section of a YAML file, and leave every other character of it as it is."""

import json
import re
from collections.abc import Mapping
from pathlib import Path

import yaml

from requorum.base.user_input import input_files
from requorum.inventory import backup_section

_VARIABLE_SUFFIXES = ("", ".yml", ".yaml", ".json")
_WORD = re.compile(r"\d+[hmsdw]|age1\w+|/[\w./-]+", re.ASCII)
"""The values of the backup settings that need no quotes."""


class CannotEdit(ValueError):
    """The file has a form that only a person should change."""


def add(raw: bytes, section: str, settings: Mapping[str, object]) -> bytes:
    """Return a file's content with ``settings`` in the top-level mapping ``section``. Raises CannotEdit.

    A list is appended to the list of the same name. Any other value replaces the one that is there.
    """
    encoding = input_files.encoding_of(raw)
    try:
        text = input_files.decode(raw)
        newline = "\r\n" if "\r\n" in text else "\n"
        if text and not text.endswith("\n"):
            text += newline
        for key, value in settings.items():
            text = _with_setting(text, section, key, value, newline)
    except (yaml.YAMLError, input_files.Malformed, RecursionError) as err:
        raise CannotEdit from err
    has_mark = encoding == "UTF-8" and raw.startswith("\ufeff".encode())
    return text.encode("utf-8-sig" if has_mark else encoding)


def as_lines(settings: Mapping[str, object]) -> list[str]:
    """Return settings as a person would type them."""
    return [f"{key}: {_inline(value)}" for key, value in settings.items()]


def ansible_file(inventory: Path) -> Path:
    """Return the file of group variables that has an Ansible inventory's backup settings, or should get them."""
    group_vars = (inventory if inventory.is_dir() else inventory.parent) / "group_vars"
    defines = re.compile(rf"(?m)^{backup_section.ANSIBLE_VARIABLE}\s*:".encode())
    for group in ("etcd", "all"):
        for path in (*_files_named(group_vars, group), *sorted((group_vars / group).glob("*"))):
            if path.is_file() and defines.search(input_files.read(path)):
                return path
    single = _files_named(group_vars, "all")
    if single and not (group_vars / "all").is_dir():  # Ansible would ignore this file beside a new directory
        return single[0]
    return group_vars / "all" / "requorum-backups.yml"


def _files_named(directory: Path, name: str) -> list[Path]:
    return [path for suffix in _VARIABLE_SUFFIXES if (path := directory / f"{name}{suffix}").is_file()]


def _with_setting(text: str, section: str, key: str, value: object, newline: str) -> str:
    root = yaml.compose(text, yaml.BaseLoader)
    if root is None or _is_empty(root):
        return f"{text}{section}:{newline}  {key}: {_inline(value)}{newline}"
    if not isinstance(root, yaml.MappingNode):
        raise CannotEdit
    pair = _pair(root, section)
    if pair is None:
        if root.flow_style:
            return _append(text, root, f"{section}: {_inline({key: value})}", newline)
        return _append(text, root, f"{section}:{newline}{_indent(root)}  {key}: {_inline(value)}", newline)
    name, mapping = pair
    if _is_empty(mapping) and not root.flow_style:
        text = text[: mapping.start_mark.index] + text[mapping.end_mark.index :]
        end = _line_end(text, name.end_mark.index)
        return f"{text[:end]}{_indent(root)}  {key}: {_inline(value)}{newline}{text[end:]}"
    if not isinstance(mapping, yaml.MappingNode):
        raise CannotEdit
    pair = _pair(mapping, key)
    if pair is None:
        return _append(text, mapping, f"{key}: {_inline(value)}", newline)
    return _change(text, pair[1], value, newline)


def _change(text: str, old: yaml.Node, value: object, newline: str) -> str:
    if isinstance(old, yaml.SequenceNode) and isinstance(value, list):
        items = [_inline(item) for item in value]
        if old.flow_style:
            return _append(text, old, ", ".join(items), newline)
        return _append(text, old, f"{newline}{_indent(old)}".join(f"- {item}" for item in items), newline)
    if not isinstance(old, yaml.ScalarNode):
        raise CannotEdit
    if isinstance(value, list) and not _is_empty(old):  # one entry can be written without a list
        value = [old.value, *value]
    start, end = old.start_mark.index, old.end_mark.index
    return text[:start] + (" " if start == end else "") + _inline(value) + text[end:]


def _append(text: str, collection: yaml.CollectionNode, entry: str, newline: str) -> str:
    """Add an entry after the last one of a list or a mapping."""
    if not collection.flow_style:
        end = _line_end(text, _content_end(collection) - 1)
        return f"{text[:end]}{_indent(collection)}{entry}{newline}{text[end:]}"
    if not collection.value:
        end = collection.end_mark.index - 1
        return text[:end] + entry + text[end:]
    end = _content_end(_last(collection))
    return f"{text[:end]}, {entry}{text[end:]}"


def _content_end(node: yaml.Node) -> int:
    """Return where a value's text ends. A block's own end mark is after the comments that follow it."""
    while isinstance(node, yaml.CollectionNode) and not node.flow_style:
        node = _last(node)
    return int(node.end_mark.index)


def _last(collection: yaml.CollectionNode) -> yaml.Node:
    last: yaml.Node = collection.value[-1][1] if isinstance(collection, yaml.MappingNode) else collection.value[-1]
    if last.start_mark.index < collection.start_mark.index:  # an alias has the marks of its anchor
        raise CannotEdit
    return last


def _pair(mapping: yaml.MappingNode, name: str) -> tuple[yaml.Node, yaml.Node] | None:
    for key, value in mapping.value:
        if key.value == name:
            if value.start_mark.index < key.start_mark.index:  # an alias shares its value with another setting
                raise CannotEdit
            return key, value
    return None


def _is_empty(node: yaml.Node) -> bool:
    return isinstance(node, yaml.ScalarNode) and node.value in ("", "~", "null")


def _line_end(text: str, position: int) -> int:
    return text.index("\n", position) + 1


def _indent(collection: yaml.CollectionNode) -> str:
    first = collection.value[0][0] if isinstance(collection, yaml.MappingNode) else collection
    return " " * int(first.start_mark.column)


def _inline(value: object) -> str:
    if isinstance(value, dict):
        return "{" + ", ".join(as_lines(value)) + "}"
    if isinstance(value, list):
        return "[" + ", ".join(map(_inline, value)) + "]"
    if isinstance(value, str) and _WORD.fullmatch(value):
        return value
    return json.dumps(value, ensure_ascii=False)
