"""The data types of a parsed Ansible inventory: hosts, their groups and their variables."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal

from requorum.base.user_input.input_files import Malformed

Reader = Literal["ansible-inventory", "own reader"]
DerivedGroups = Mapping[str, Sequence[str]]
"""Maps each group that a playbook creates with ``group_by`` to the groups that its hosts come from."""
VAULT_HEADER = b"$ANSIBLE_VAULT;"


@dataclass(frozen=True, slots=True, kw_only=True)
class Vaulted:
    """A placeholder for a value that is encrypted with ansible-vault. The ciphertext is not kept."""


VAULTED = Vaulted()


class NonStringKey(str):
    """A non-string mapping key, converted to its JSON form. For example, 22 becomes "22" and yes becomes "true"."""

    __slots__ = ()


class Unsafe(str):
    """A string marked ``!unsafe``. Ansible never evaluates it as a template."""

    __slots__ = ()


@dataclass(slots=True, kw_only=True)
class ReaderGaps:
    """The parts of an inventory that the built-in reader skipped.

    - ``notes``: messages for the operator.
    - ``needs_ansible``: Ansible may find more hosts or variables.
    - ``over_limit``: a file exceeds an input limit, so Ansible must not be run.
    """

    notes: list[str] = field(default_factory=list)
    needs_ansible: bool = False
    over_limit: bool = False


class PluginConfig(Malformed):
    """Raised for a file that configures an inventory plugin instead of listing hosts."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AnsibleHost:
    """A host in an Ansible inventory.

    - ``groups``: its direct and inherited groups except ``all``, sorted by name.
    - ``variables``: its variables, merged by Ansible's precedence, with templates unevaluated. They can contain
      passwords, so they are omitted from the repr to keep them out of reports.
    """

    name: str
    groups: tuple[str, ...]
    variables: Mapping[str, object] = field(repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class AnsibleInventory:
    """The hosts of an Ansible inventory, sorted by name. ``notes`` describes any input that was skipped."""

    hosts: tuple[AnsibleHost, ...]
    path: Path
    read_with: Reader
    notes: tuple[str, ...]
