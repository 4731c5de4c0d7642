"""Read the after-recovery hooks of an Ansible inventory from its variable ``requorum_after_recovery``."""

from requorum.base.errors import UsageError
from requorum.inventory.ansible.templates import resolve
from requorum.inventory.ansible.values import AnsibleHost, AnsibleInventory, Vaulted
from requorum.inventory.hooks import ANSIBLE_VARIABLE

_MAX_DEPTH = 3
"""The maximum nesting depth of ``requorum_after_recovery``: the hook list, a hook, and the hook's command list."""


def read_variable(inventory: AnsibleInventory) -> object:
    """Return ``requorum_after_recovery`` with its templates evaluated, or None if it is not set.

    Raises UsageError if the value differs between the hosts that define it.
    """
    first_host, expected, literal = "", None, None
    for host in inventory.hosts:
        raw = host.variables.get(ANSIBLE_VARIABLE)
        if raw is None or raw is literal:
            continue
        value = _expand_templates(raw, host, inventory)
        if not first_host:
            first_host, expected = host.name, value
            # A value without templates need not be evaluated again for other hosts.
            literal = raw if value == raw else None
        elif value != expected:
            raise UsageError(
                f"{inventory.path}: {ANSIBLE_VARIABLE} differs between {first_host} and {host.name}",
                hint="define the variable only in group_vars/all, and use each hook's `run_on` key to choose "
                "where the hook runs",
            )
    return expected


def _expand_templates(value: object, host: AnsibleHost, inventory: AnsibleInventory, depth: int = 0) -> object:
    if isinstance(value, list | dict) and depth >= _MAX_DEPTH:
        return None  # too deep to be valid; hooks.parse reports the entry
    if isinstance(value, list):
        return [_expand_templates(item, host, inventory, depth + 1) for item in value]
    if isinstance(value, dict):
        return {key: _expand_templates(item, host, inventory, depth + 1) for key, item in value.items()}
    if not isinstance(value, Vaulted) and not (isinstance(value, str) and ("{{" in value or "{%" in value)):
        return value
    text = resolve(value, host)
    if text is None:
        raise UsageError(
            f"{inventory.path}: {ANSIBLE_VARIABLE} has a template or an encrypted value that requorum cannot evaluate",
            hint="use only simple {{ name }} references to unencrypted variables, or move the command into a script",
        )
    return text
