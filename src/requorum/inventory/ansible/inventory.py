"""Read an Ansible inventory with the operator's ``ansible-inventory``, or with the built-in reader.

The built-in reader always runs first to enforce size limits, which Ansible lacks. The built-in reader cannot run
scripts or plugins or decrypt vaults, so it reports each file that it skips.
"""

import os
from pathlib import Path

from requorum.errors import UsageError
from requorum.hosts.system import commands
from requorum.input_files import LimitError
from requorum.inventory.ansible import files, program, settings, static
from requorum.inventory.ansible.values import AnsibleHost, AnsibleInventory, DerivedGroups, Reader, ReaderGaps, Vaulted

__all__ = ["AnsibleHost", "AnsibleInventory", "Vaulted", "load"]

LARGE_INVENTORY_HOSTS = 250
"""The host count above which ``ansible-inventory`` is too slow to run by default.

For a larger inventory, it runs only if the built-in reader may have missed hosts or variables.
"""


def load(path: Path, *, use_ansible: bool | None = None) -> AnsibleInventory:
    """Read an inventory file or directory. Raises UsageError if it is missing or invalid.

    Set ``use_ansible`` to True to require ``ansible-inventory``, or to False to use only the built-in reader. By
    default, Ansible is used unless it is not installed, it fails, or the inventory is large and static.
    """
    return load_with_groups(path, {}, use_ansible=use_ansible)


def load_with_groups(path: Path, derived: DerivedGroups, *, use_ansible: bool | None = None) -> AnsibleInventory:
    """Read an inventory like :func:`load`, and add the ``derived`` groups that a playbook would create at run time."""
    if not os.path.exists(path):
        raise UsageError(f"{path}: no such inventory", hint="specify an inventory file or directory")
    executable = commands.find_executable(program.NAME, os.environ.get("PATH", "").split(os.pathsep))
    if use_ansible and executable is None:
        raise UsageError(f"{program.NAME} is not on the PATH", hint="install ansible-core, or use the built-in reader")
    ansible_settings = settings.load(os.environ, Path.cwd())
    gaps = ReaderGaps(needs_ansible=ansible_settings.custom_plugins)
    hosts: tuple[AnsibleHost, ...] = ()
    failure = None
    try:
        hosts = static.read(path, derived, ansible_settings, gaps)
    except LimitError:
        raise
    except UsageError as err:
        failure, gaps.needs_ansible = err, True
    prefer_ansible = gaps.needs_ansible or len(hosts) <= LARGE_INVENTORY_HOSTS if use_ansible is None else use_ansible
    if executable and prefer_ansible:
        try:
            if gaps.over_limit:
                raise UsageError(
                    f"{path}: {program.NAME} was not run, because a file in this directory exceeds requorum's size "
                    "or complexity limits"
                )
            if gaps.needs_ansible:
                static.check_vars_files(path, ansible_settings)
            return _inventory(path, "ansible-inventory", *program.read(executable, path, derived, ansible_settings))
        except UsageError as err:
            if use_ansible or isinstance(err, LimitError):
                raise
            if failure and files.is_dynamic_inventory(path):
                raise  # only Ansible knows why the script failed
            gaps.notes.insert(0, f"{err.message}; the inventory was read without Ansible")
    if failure:
        raise failure
    return _inventory(path, "own reader", hosts, gaps.notes)


def _inventory(path: Path, reader: Reader, hosts: tuple[AnsibleHost, ...], notes: list[str]) -> AnsibleInventory:
    encrypted = {key for host in hosts for key, value in host.variables.items() if type(value) is Vaulted}
    noted = {note.rpartition(": ")[2] for note in notes}
    vault_notes = sorted({f"{key} is encrypted" for key in encrypted} - noted)
    return AnsibleInventory(
        hosts=hosts, path=path, read_with=reader, notes=tuple(dict.fromkeys((*notes, *vault_notes)))
    )
