"""Read the backup settings of an Ansible inventory from its variable ``requorum_backups``."""

from dataclasses import replace
from pathlib import Path

from requorum.inventory import backup_section
from requorum.inventory.ansible.templates import evaluate, failure
from requorum.inventory.ansible.values import AnsibleHost, AnsibleInventory
from requorum.inventory.backup_section import ANSIBLE_VARIABLE
from requorum.inventory.backups import BackupSettings
from requorum.inventory.fields import Field, Invalid

_MAX_VALUES = 500
"""The limit for one host. Templates that refer to lists could otherwise expand without end."""
_MAX_DEPTH = 4


def read(inventory: AnsibleInventory, directory: Path) -> BackupSettings:
    """Return the settings of the etcd hosts, or else of any host. A mistake sets ``problem`` instead of raising."""
    hosts = [host for host in inventory.hosts if host.variables.get(ANSIBLE_VARIABLE) is not None]
    hosts = [host for host in hosts if "etcd" in host.groups] or hosts[:1]
    errors: list[Invalid] = []
    first_host: dict[BackupSettings, str] = {}
    for host in hosts:
        settings, invalid = backup_section.parse(_expand(host, errors), directory)
        errors += invalid
        first_host.setdefault(settings, host.name)
    settings = next(iter(first_host), BackupSettings())
    if len(first_host) > 1:
        one, other, *_ = first_host.values()
        problem = f"the value differs between {one} and {other}"
        errors.append(Invalid((ANSIBLE_VARIABLE,), problem, "define the variable only in group_vars/all"))
        signing = next((each.signing for each in first_host if each.signing), None)
        stores = (replace(store, signing=signing) for each in first_host for store in each.stores)
        settings = replace(settings, stores=tuple(dict.fromkeys(stores)), signing=signing)
    if errors:
        return backup_section.with_problem(settings, f"{inventory.path}: {errors[0]}", errors[0].hint)
    return settings


def _expand(host: AnsibleHost, errors: list[Invalid]) -> Field:
    """Evaluate the templates in a host's variable. Add an error for each value that cannot be evaluated."""
    budget = iter(range(_MAX_VALUES))

    def expand(field: Field) -> object:
        if field.value is None:
            return None
        value = evaluate(field.value, host)
        if value is None or len(field.keys) > _MAX_DEPTH or next(budget, None) is None:
            reason = f", because {failure(field.value, host)}" if value is None else ""
            hint = "use only plain values and simple {{ name }} references to unencrypted variables"
            errors.append(field.invalid(f"requorum cannot evaluate the value{reason}", hint))
            return backup_section.UNUSABLE
        field = Field(value, field.keys)
        if isinstance(value, dict):
            return {key: expand(field[key]) for key in value}
        return [*map(expand, field.entries())] if isinstance(value, list) else value

    return Field(expand(Field(host.variables[ANSIBLE_VARIABLE], (ANSIBLE_VARIABLE,))), (ANSIBLE_VARIABLE,))
