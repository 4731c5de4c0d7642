"""What an Ansible inventory says: its hosts, the groups they are in, and their variables."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal

from requorum.input_files import Malformed

Reader = Literal["ansible-inventory", "own reader"]
DerivedGroups = Mapping[str, Sequence[str]]
"""Groups that a playbook fills with ``group_by``, each with the groups whose hosts join it."""
VAULT_MARK = b"$ANSIBLE_VAULT;"


@dataclass(frozen=True, slots=True, kw_only=True)
class Vaulted:
    """A value encrypted with ansible-vault: it is set, and what it is nobody knows here. The ciphertext is not kept."""


VAULTED = Vaulted()


class OddKey(str):
    """A mapping's key that was no string in the file, in the form that JSON gives it: 22 is "22", yes is "true"."""

    __slots__ = ()


class Unsafe(str):
    """A string marked ``!unsafe``. Ansible never evaluates it as a template."""

    __slots__ = ()


@dataclass(slots=True, kw_only=True)
class Gaps:
    """What the built-in reader skipped. With ``needs_ansible``, Ansible may find more; with ``over_limit``, it must not try."""

    notes: list[str] = field(default_factory=list)
    needs_ansible: bool = False
    over_limit: bool = False


class PluginConfig(Malformed):
    """The file configures an inventory plugin instead of listing hosts."""


@dataclass(frozen=True, slots=True, kw_only=True)
class AnsibleHost:
    """One host. ``groups`` holds the direct and the inherited ones, sorted, without ``all``.

    ``variables`` are merged by Ansible's precedence, and hold templates as they were written. They may hold passwords:
    they are left out of the repr, so that no report shows them.
    """

    name: str
    groups: tuple[str, ...]
    variables: Mapping[str, object] = field(repr=False)


@dataclass(frozen=True, slots=True, kw_only=True)
class AnsibleInventory:
    """The hosts of one inventory, sorted by name. ``notes`` are sentences on what was passed over."""

    hosts: tuple[AnsibleHost, ...]
    path: Path
    read_with: Reader
    notes: tuple[str, ...]
