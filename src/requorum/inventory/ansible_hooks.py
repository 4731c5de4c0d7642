"""Read the after-recovery hooks of an Ansible inventory from its variable ``requorum_after_recovery``."""

from requorum.errors import UsageError
from requorum.inventory.ansible.templates import resolve
from requorum.inventory.ansible.values import AnsibleHost, AnsibleInventory, Vaulted
from requorum.inventory.hooks import ANSIBLE_VARIABLE

_MAX_DEPTH = 3
"""A list of entries, each a mapping, whose command is a list."""


def declared(inventory: AnsibleInventory) -> object:
    """Return the variable with its templates filled in, or None. Raises UsageError unless all hosts that have it agree."""
    first, expected, literal = "", None, None
    for host in inventory.hosts:
        written = host.variables.get(ANSIBLE_VARIABLE)
        if written is None or written is literal:
            continue
        value = _filled(written, host, inventory)
        if not first:
            first, expected = host.name, value
            literal = written if value == written else None  # without templates, it is the same for all who share it
        elif value != expected:
            raise UsageError(
                f"{inventory.path}: {ANSIBLE_VARIABLE} differs between {first} and {host.name}",
                hint="set it once, in group_vars/all; run_on selects the host",
            )
    return expected


def _filled(value: object, host: AnsibleHost, inventory: AnsibleInventory, depth: int = 0) -> object:
    if isinstance(value, list | dict) and depth >= _MAX_DEPTH:
        return None  # invalid at any depth below; the parser names the entry
    if isinstance(value, list):
        return [_filled(item, host, inventory, depth + 1) for item in value]
    if isinstance(value, dict):
        return {key: _filled(item, host, inventory, depth + 1) for key, item in value.items()}
    if not isinstance(value, Vaulted) and not (isinstance(value, str) and ("{{" in value or "{%" in value)):
        return value
    text = resolve(value, host)
    if text is None:
        raise UsageError(
            f"{inventory.path}: {ANSIBLE_VARIABLE} has a template or an encrypted value that requorum cannot evaluate",
            hint="use only {{ name }} of a plain variable, or move the command into a script",
        )
    return text
