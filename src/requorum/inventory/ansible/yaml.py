"""Ansible inventories in YAML or JSON: groups that hold ``hosts``, ``children`` and ``vars``."""

from collections.abc import Mapping

from requorum.input_files import Malformed
from requorum.inventory.ansible import document, patterns
from requorum.inventory.ansible.groups import Groups
from requorum.inventory.ansible.values import NonStringKey, PluginConfig

_SECTIONS = ("vars", "children", "hosts")


def read(raw: bytes, groups: Groups, notes: list[str]) -> None:
    """Add the hosts and groups of a YAML or JSON inventory to ``groups``. Raises Malformed if it is invalid."""
    add(document.parse(raw), groups, notes)


def add(parsed: document.Document, groups: Groups, notes: list[str]) -> None:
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
