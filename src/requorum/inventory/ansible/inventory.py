"""Read an Ansible inventory with the operator's ``ansible-inventory``, or with the built-in reader.

The built-in reader always runs first, because Ansible puts no limits on its input. It cannot run scripts or plugins, or
decrypt vaults. It leaves a note for each file that it skips.
"""

import os
from pathlib import Path

from requorum.errors import UsageError
from requorum.hosts.system import commands
from requorum.input_files import LimitError
from requorum.inventory.ansible import files, program, settings, static
from requorum.inventory.ansible.values import AnsibleHost, AnsibleInventory, DerivedGroups, Gaps, Reader, Vaulted

__all__ = ["AnsibleHost", "AnsibleInventory", "Vaulted", "load"]

MANY_HOSTS = 250
"""Ansible is slow on larger inventories, so it reads them only if the built-in reader may have missed something."""


def load(path: Path, *, use_ansible: bool | None = None) -> AnsibleInventory:
    """Read an inventory file or directory; raises UsageError that names the file and the line.

    ``use_ansible`` requires or forbids ``ansible-inventory``. By default the built-in reader's result is used if Ansible
    is not installed or fails, and for a large static inventory.
    """
    return load_with_groups(path, {}, use_ansible=use_ansible)


def load_with_groups(path: Path, derived: DerivedGroups, *, use_ansible: bool | None = None) -> AnsibleInventory:
    """Read an inventory as :func:`load` does, with the groups that a playbook adds and their variables."""
    if not os.path.exists(path):
        raise UsageError(f"{path}: there is no such inventory", hint="name an inventory file, or a folder of them")
    executable = commands.which(program.NAME, os.environ.get("PATH", "").split(os.pathsep))
    if use_ansible and executable is None:
        raise UsageError(f"{program.NAME} is not on the PATH", hint="install ansible-core, or use the built-in reader")
    configured = settings.load(os.environ, Path.cwd())
    gaps = Gaps(needs_ansible=configured.custom_plugins)
    hosts: tuple[AnsibleHost, ...] = ()
    failure = None
    try:
        hosts = static.read(path, derived, configured, gaps)
    except LimitError:
        raise
    except UsageError as err:
        failure, gaps.needs_ansible = err, True
    wanted = gaps.needs_ansible or len(hosts) <= MANY_HOSTS if use_ansible is None else use_ansible
    if executable and wanted:
        try:
            if gaps.over_limit:
                raise UsageError(f"{path}: {program.NAME} was not run, because a file in the directory exceeds a limit")
            if gaps.needs_ansible:
                static.check_vars_files(path, configured)
            return _inventory(path, "ansible-inventory", *program.read(executable, path, derived, configured))
        except UsageError as err:
            if use_ansible or isinstance(err, LimitError):
                raise
            if failure and files.is_program(path):
                raise  # only Ansible knows why the script failed
            gaps.notes.insert(0, f"{err.message}; the inventory was read without Ansible")
    if failure:
        raise failure
    return _inventory(path, "own reader", hosts, gaps.notes)


def _inventory(path: Path, reader: Reader, hosts: tuple[AnsibleHost, ...], notes: list[str]) -> AnsibleInventory:
    encrypted = {key for host in hosts for key, value in host.variables.items() if type(value) is Vaulted}
    noted = {note.rpartition(": ")[2] for note in notes}
    more = sorted({f"{key} is encrypted" for key in encrypted} - noted)
    return AnsibleInventory(hosts=hosts, path=path, read_with=reader, notes=tuple(dict.fromkeys((*notes, *more))))
