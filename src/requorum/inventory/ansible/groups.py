"""Collect the groups, hosts and variables of an inventory, and resolve each host's group memberships.

Ansible's variable precedence, from lowest to highest, is the group ``all``, the other groups, and the host itself.
Groups are ordered by depth (the longest path from a root), then by ``ansible_group_priority``, then by name. A later
value replaces an earlier one entirely, unless ``hash_behaviour = merge`` is set.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from requorum.base.user_input.input_files import MAX_DEPTH, TOO_DEEP, Malformed, OverLimit
from requorum.inventory import limits
from requorum.inventory.ansible.values import DerivedGroups, NonStringKey

ALL, UNGROUPED = "all", "ungrouped"
_INVALID_NAME_CHARS = re.compile(r"^[\d\W]|[^\w]")


@dataclass(slots=True)
class _Group:
    priority: int = 1
    depth: int = 0
    parents: set[str] = field(default_factory=set)
    children: list[str] = field(default_factory=list)
    hosts: set[str] = field(default_factory=set)
    variables: dict[str, object] = field(default_factory=dict)


def combine(layers: Iterable[Mapping[str, object]], *, merge: bool) -> dict[str, object]:
    """Combine layers of variables, lowest precedence first. With ``merge``, nested mappings are merged, not replaced."""
    result: dict[str, object] = {}
    for layer in layers:
        _update(result, layer, merge=merge)
    return result


def _update(variables: dict[str, object], overrides: Mapping[str, object], *, merge: bool) -> None:
    nested = {}
    for key in variables.keys() & overrides.keys() if merge else ():
        old, new = variables[key], overrides[key]
        if isinstance(old, dict) and isinstance(new, dict) and old is not new:
            nested[key] = combine((old, new), merge=True)
    variables.update(overrides)
    variables.update(nested)


class Groups:
    """The groups and hosts that have been read from an inventory so far. Methods raise Malformed on invalid input."""

    def __init__(self, *, merge: bool = False, safe_names: bool = False) -> None:
        self.merge = merge
        self.safe_names = safe_names
        self.groups = {ALL: _Group(children=[UNGROUPED]), UNGROUPED: _Group(parents={ALL})}
        self.hosts: dict[str, dict[str, object]] = {}
        self._groups_of: dict[str, list[str]] = {}
        self._memberships = limits.Budget(limits.MEMBERSHIPS)
        self._assignments = limits.Budget(limits.VARIABLES)

    def sanitize(self, group: str) -> str:
        """Return a group name, with invalid characters replaced if ``force_valid_group_names`` requires it."""
        return _INVALID_NAME_CHARS.sub("_", group) if self.safe_names else group

    def add_group(self, name: object) -> str:
        """Add a group if it does not exist, and return its sanitized name."""
        if not isinstance(name, str) or isinstance(name, NonStringKey) or not name:
            raise Malformed(f"a group name must be a string, not {_describe_value(name)}")
        if name not in self.groups:
            name = self.sanitize(name)
            self.groups.setdefault(name, _Group())
        return name

    def add_hosts(self, names: Sequence[str], group: str, port: int, variables: Mapping[str, object]) -> None:
        """Add hosts to a group and set their variables.

        As in Ansible, ``port`` is ignored for hosts that are already in the inventory.
        """
        if "" in names:
            raise Malformed("a host name cannot be empty")
        self._memberships.spend(len(names))
        self._assignments.spend(len(names) * len(variables))
        new = [name for name in names if name not in self.hosts]
        limits.HOSTS.check(len(self.hosts) + len(new))
        for name in new:
            self.hosts[name] = {"ansible_port": port} if port else {}
        self.groups[group].hosts.update(names)
        for name in names if variables else ():
            if name in self.groups:  # Ansible gives the variables to the group of the same name
                for key, value in variables.items():
                    self.set_variable(name, key, value)
            else:
                _update(self.hosts[name], variables, merge=self.merge)

    def add_child(self, group: str, child: str) -> None:
        """Add ``child`` to a group as a subgroup, or as a host if no group has that name."""
        if child not in self.groups:
            if child not in self.hosts:
                raise Malformed(f"child {child!r} of group {group!r} is neither a group nor a host")
            self.groups[group].hosts.add(child)
        elif group not in self.groups[child].parents:
            if child in self._lineage(group, self._memberships):
                raise Malformed(f"making group {child!r} a child of {group!r} would create a loop")
            self.groups[group].children.append(child)
            self.groups[child].parents.add(group)

    def set_variable(self, group: str, key: str, value: object) -> None:
        """Set a group variable."""
        if key != "ansible_group_priority":
            _update(self.groups[group].variables, {key: value}, merge=self.merge)
            return
        try:
            self.groups[group].priority = int(value)  # type: ignore[call-overload]
        except (TypeError, ValueError, OverflowError) as err:
            raise Malformed(
                f"ansible_group_priority of {group!r} must be a number, not {_describe_value(value)}"
            ) from err

    def finalize(self, derived: DerivedGroups | None = None) -> None:
        """Complete the group memberships after all inventory files have been read.

        Top-level groups become children of ``all``, and hosts without a group join ``ungrouped``. ``derived`` maps each
        extra group to the groups whose hosts it should contain.
        """
        targets = [(self.groups[self.add_group(name)], set(sources)) for name, sources in (derived or {}).items()]
        for name, group in self.groups.items():
            if name != ALL and not group.parents:
                self.add_child(ALL, name)
        self.index()
        for group, sources in targets:
            group.hosts.update(host for host, names in self._groups_of.items() if not sources.isdisjoint(names))
        self.groups[UNGROUPED].hosts = {host for host in self.hosts if self.groups_of(host) in ([], [UNGROUPED])}
        self.index()

    def index(self) -> None:
        """Precompute every host's direct and inherited groups for :meth:`groups_of`."""
        self._set_depths()
        steps, memberships = limits.Budget(limits.MEMBERSHIPS), limits.Budget(limits.MEMBERSHIPS)
        members: dict[str, set[str]] = {}
        for name, group in self.groups.items():
            for ancestor in self._lineage(name, steps) - {ALL} if group.hosts else ():
                memberships.spend(len(group.hosts))
                members.setdefault(ancestor, set()).update(group.hosts)
        self._groups_of = {host: [] for host in self.hosts}
        for name in sorted(members, key=lambda name: (self.groups[name].depth, self.groups[name].priority, name)):
            for host in members[name]:
                self._groups_of[host].append(name)

    def groups_of(self, host: str) -> list[str]:
        """Return a host's direct and inherited groups except ``all``, lowest precedence first."""
        return self._groups_of.get(host, [])

    def _set_depths(self) -> None:
        """Set each group's depth to its longest path from a root. :meth:`add_child` guarantees that there are no loops."""
        waiting = {name: len(group.parents) for name, group in self.groups.items()}
        ready = [group for group in self.groups.values() if not group.parents]
        for group in ready:
            if group.depth > MAX_DEPTH:
                raise OverLimit(f"groups are {TOO_DEEP}")
            for name in group.children:
                waiting[name] -= 1
                if not waiting[name]:
                    self.groups[name].depth = group.depth + 1
                    ready.append(self.groups[name])

    def _lineage(self, group: str, budget: limits.Budget) -> set[str]:
        """Return a group and its ancestors."""
        lineage, level = {group}, {group}
        for _ in range(MAX_DEPTH + 1):
            parents = [parent for name in level for parent in self.groups[name].parents]
            budget.spend(len(parents))
            level = set(parents) - lineage
            if not level:
                return lineage
            lineage |= level
        raise OverLimit(f"groups are {TOO_DEEP}")


def _describe_value(value: object) -> str:
    return f"{str(value)[:60]!r}" if isinstance(value, str | int | float | None) else f"a {type(value).__name__}"
