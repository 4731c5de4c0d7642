"""Read the hosts and groups of an inventory file or directory, trying each format in Ansible's order."""

import json
import os
import re
import tomllib
from collections.abc import Mapping
from pathlib import Path

from requorum.base.errors import UsageError
from requorum.base.shell import shellwords
from requorum.base.user_input import input_files
from requorum.base.user_input.input_files import MAX_DEPTH, LimitError, Malformed, OverLimit
from requorum.hosts.system import files
from requorum.inventory.ansible import document, ini, patterns
from requorum.inventory.ansible.directories import Lister
from requorum.inventory.ansible.groups import Groups
from requorum.inventory.ansible.settings import Settings
from requorum.inventory.ansible.values import VAULT_HEADER, NonStringKey, PluginConfig, ReaderGaps

_SECTIONS = ("vars", "children", "hosts")
_EXECUTABLE_MAGIC = (b"#!", b"\x7fELF", b"\xcf\xfa\xed\xfe", b"\xca\xfe\xba\xbe")
"""The first bytes of a script, a Linux binary and the two kinds of macOS binary."""
_INI_SECTION = re.compile(rb"^(?:\xef\xbb\xbf)?[ \t]*\[[^\]\s]+\][ \t\r]*(?:#.*)?$", re.MULTILINE)


_DEEP_KEY = re.compile(rf"""^[ \t\[]*+(?:[\w"' -]++\.){{{MAX_DEPTH}}}""", re.MULTILINE)
"""A pattern for dotted keys with too many parts. tomllib's memory use is quadratic in the number of parts."""


def is_dynamic_inventory(path: Path) -> bool:
    """Return whether ``path`` is a dynamic inventory, which Ansible runs instead of reading it."""
    try:
        return path.is_file() and os.access(path, os.X_OK) and files.read_head(path, 4).startswith(_EXECUTABLE_MAGIC)
    except OSError:
        return False  # reported when the file is read


def read_directory(path: Path, groups: Groups, settings: Settings, lister: Lister, gaps: ReaderGaps) -> None:
    """Add every inventory file under ``path`` to ``groups``. Raises UsageError if none can be parsed.

    As in Ansible, the part of a malformed file before the error is still used.
    """
    sources = list(lister.walk(path, lambda entry: not settings.ignored.search(entry.name)))
    parsed = False
    for source in dict.fromkeys([*lister.reserve(sources), *sources]):  # oversized files fail first
        try:
            read_file(source, groups, settings, gaps.notes)
            parsed = True
        except UsageError as err:
            if isinstance(err, LimitError):
                if source.suffix in ("", ".ini", ".toml", *settings.inventory_extensions):
                    raise
                gaps.over_limit = True  # a snapshot or archive in the directory must not block a recovery
            gaps.needs_ansible = True
            gaps.notes.append(f"{err.message}; the rest of this file was skipped")
    if not parsed:
        raise UsageError(
            f"{path}: the directory contains no readable inventory" + "".join(f"; {note}" for note in gaps.notes[:3]),
            hint="specify the inventory file instead of its directory",
        )


def read_file(path: Path, groups: Groups, settings: Settings, notes: list[str]) -> None:
    """Add the hosts and groups of one inventory file to ``groups``. Raises UsageError if it cannot be read."""
    command = shellwords.join(["ansible-inventory", "-i", str(path), "--list"])
    export_hint = f"run `{command} --yaml --export > hosts.yaml` to export a static inventory"
    if is_dynamic_inventory(path):
        raise UsageError(f"{path}: the file is a dynamic inventory script, which requires Ansible", hint=export_hint)
    raw = input_files.read(path)
    if raw.startswith(VAULT_HEADER):
        raise UsageError(
            f"{path}: the file is encrypted with ansible-vault", hint="decrypt a copy with `ansible-vault decrypt`"
        )
    with input_files.parsing(path, f"run `{command}` to check the inventory"):
        try:
            notes += [f"{path}: {note}" for note in _parse(raw, path.suffix, groups, settings)]
        except PluginConfig as err:
            raise UsageError(f"{path}: {err.message}", hint=export_hint) from err


def _parse(raw: bytes, suffix: str, groups: Groups, settings: Settings) -> list[str]:
    notes: list[str] = []
    if suffix == ".toml":
        read_toml(raw, groups, notes)
        return notes
    yaml_error = None
    if suffix in ("", *settings.inventory_extensions):
        try:
            read_yaml(raw, groups, notes)
        except (OverLimit, PluginConfig):
            raise
        except Malformed as err:
            yaml_error = err
        else:
            return notes
    try:
        ini.read(raw, groups)
    except Malformed as err:
        if yaml_error is None or _INI_SECTION.search(raw) or (isinstance(err, OverLimit) and not suffix):
            raise
        raise type(err)(yaml_error.message, yaml_error.line) from err
    return []


def read_toml(raw: bytes, groups: Groups, notes: list[str]) -> None:
    """Add the hosts and groups of a TOML inventory to ``groups``. Raises Malformed if it is invalid."""
    text = document.decode(raw)
    if _DEEP_KEY.search(text):
        raise OverLimit(input_files.TOO_DEEP)
    try:
        as_json = json.dumps(tomllib.loads(text), default=lambda date: date.isoformat())
    except ValueError as err:
        raise Malformed(f"invalid TOML: {err}") from err
    except RecursionError as err:
        raise OverLimit(input_files.TOO_DEEP) from err
    root = document.parse_json(as_json)
    for name, body in root.items() if isinstance(root, dict) else ():
        if isinstance(body, dict) and "children" in body:
            if not isinstance(body["children"], list) or not all(isinstance(child, str) for child in body["children"]):
                raise Malformed(f"'children' in group {name!r} must be a list of names")
            body["children"] = dict.fromkeys(body["children"])
    _add_groups(document.Document(value=root, lines={}), groups, notes)


def read_yaml(raw: bytes, groups: Groups, notes: list[str]) -> None:
    """Add the hosts and groups of a YAML or JSON inventory to ``groups``. Raises Malformed if it is invalid."""
    _add_groups(document.parse(raw), groups, notes)


def _add_groups(parsed: document.Document, groups: Groups, notes: list[str]) -> None:
    """Add the hosts and groups of a parsed inventory to ``groups``. Raises Malformed if its structure is invalid."""
    root = parsed.value
    if not root:
        raise Malformed("the inventory is empty")
    if not isinstance(root, dict):
        raise Malformed("the top level of a YAML inventory must be a mapping of groups")
    if root.get("plugin"):
        raise PluginConfig("the file configures an inventory plugin, which requires Ansible")
    for name, body in root.items():
        _GroupReader(parsed, groups, notes).read_group(name, body)


class _GroupReader:
    """A reader for nested groups, such as ``all: {children: {etcd: {hosts: {node1: }}}, vars: {…}}``."""

    def __init__(self, parsed: document.Document, groups: Groups, notes: list[str]) -> None:
        self.document = parsed
        self.groups = groups
        self.notes = notes

    def read_group(self, name: str, body: object) -> str:
        if body is not None and not isinstance(body, dict):
            self.notes.append(f"{name!r} was skipped because it is not a group definition")
            return name
        name = self.groups.add_group(name)
        sections = body or {}
        for key in _SECTIONS:
            if not isinstance(sections.get(key), dict | str | None):
                problem = f"'{key}' in group {name!r} must be a mapping, not a {type(sections[key]).__name__}"
                raise Malformed(problem, self.document.line_of(body))
        for key, section in sections.items():
            if key in _SECTIONS:
                try:
                    self.read_section(name, key, {str(section): None} if isinstance(section, str) else section or {})
                except Malformed as err:
                    raise type(err)(err.message, err.line or self.document.line_of(section)) from err
            elif section is not None:
                self.notes.append(f"key {key!r} in group {name!r} was skipped: only hosts, children and vars are valid")
        return name

    def read_section(self, group: str, kind: str, section: Mapping[str, object]) -> None:
        for name, body in section.items():
            if kind == "vars":
                self.groups.set_variable(group, name, body)
            elif kind == "children":
                self.groups.add_child(group, self.read_group(name, body))
            else:
                self.read_host(group, name, body or {})

    def read_host(self, group: str, pattern: str, body: object) -> None:
        if isinstance(pattern, NonStringKey):
            raise Malformed(f"host name {pattern} must be a string; put it in quotes")
        if not isinstance(body, dict):
            raise Malformed(f"the variables of host {pattern!r} must be a mapping")
        names, port = patterns.expand(pattern)
        self.groups.add_hosts(names, group, port, body)
