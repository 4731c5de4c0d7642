"""Read an Ansible inventory with the operator's ``ansible-inventory``, or with the built-in reader.

The built-in reader always runs first to enforce size limits, which Ansible lacks. The built-in reader cannot run
scripts or plugins or decrypt vaults, so it reports each file that it skips.
"""

import contextlib
import json
import os
import re
import tempfile
from collections.abc import Iterator
from pathlib import Path

from requorum.base.errors import UsageError
from requorum.base.shell import shellwords
from requorum.base.user_input import input_files
from requorum.base.user_input.input_files import LimitError, OverLimit
from requorum.hosts.system import commands
from requorum.inventory import limits
from requorum.inventory.ansible import document, files, settings, static
from requorum.inventory.ansible.groups import Groups
from requorum.inventory.ansible.settings import Settings
from requorum.inventory.ansible.values import AnsibleHost, AnsibleInventory, DerivedGroups, Reader, ReaderGaps, Vaulted

__all__ = ["AnsibleHost", "AnsibleInventory", "Vaulted", "load"]

LARGE_INVENTORY_HOSTS = 250
"""The host count above which ``ansible-inventory`` is too slow to run by default.

For a larger inventory, it runs only if the built-in reader may have missed hosts or variables.
"""


PROGRAM = "ansible-inventory"
TIMEOUT_SECONDS = 120.0
_INHERITED_ENV = ("HOME", "LOGNAME", "PATH", "PYTHONPATH", "TMPDIR", "USER", "VIRTUAL_ENV")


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
    executable = commands.find_executable(PROGRAM, os.environ.get("PATH", "").split(os.pathsep))
    if use_ansible and executable is None:
        raise UsageError(f"{PROGRAM} is not on the PATH", hint="install ansible-core, or use the built-in reader")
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
                    f"{path}: {PROGRAM} was not run, because a file in this directory exceeds requorum's size "
                    "or complexity limits"
                )
            if gaps.needs_ansible:
                static.check_vars_files(path, ansible_settings)
            return _inventory(
                path, "ansible-inventory", *read_with_program(executable, path, derived, ansible_settings)
            )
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


def read_with_program(
    program: Path, path: Path, derived: DerivedGroups, settings: Settings
) -> tuple[tuple[AnsibleHost, ...], list[str]]:
    """Run ``ansible-inventory``, and return the hosts and a note for each file that it could not parse.

    Raises UsageError if the command fails or its output is invalid.
    """
    env = {name: value for name, value in os.environ.items() if name in _INHERITED_ENV or name.startswith("ANSIBLE_")}
    env |= {
        "LC_ALL": "C.UTF-8",
        "ANSIBLE_FORCE_COLOR": "0",
        "ANSIBLE_NOCOLOR": "1",
        "ANSIBLE_VERBOSITY": "0",
        "ANSIBLE_INVENTORY_EXPORT": "0",
        "ANSIBLE_CACHE_PLUGIN": "memory",  # cached facts are not part of the inventory
        # A partially parsed file could omit members of the cluster.
        "ANSIBLE_INVENTORY_UNPARSED_FAILED": "1",
        "ANSIBLE_INVENTORY_ANY_UNPARSED_IS_FAILED": "0" if path.is_dir() else "1",
    }
    if derived and settings.inventory_plugins:
        env["ANSIBLE_INVENTORY_ENABLED"] = ",".join([*settings.inventory_plugins, "constructed"])
    argv = [str(program), "-i", os.path.abspath(path), "--list"]
    hint = f"run `{shellwords.join(argv)}` to see Ansible's output"
    try:
        with _group_source(derived) as source:
            result = commands.run([*argv, *source], seconds=TIMEOUT_SECONDS, env=env, max_bytes=limits.OUTPUT_BYTES)
    except commands.TooMuchOutput as err:
        raise LimitError(f"{path}: {PROGRAM} {err.outcome}", hint=input_files.LIMITS_HINT) from err
    except commands.ProgramError as err:
        detail = " ".join(err.detail[-4000:].split())[-400:]
        raise UsageError(f"{path}: {PROGRAM} {err.outcome}{f': {detail}' if detail else ''}", hint=hint) from err
    except OSError as err:
        raise UsageError(f"{path}: cannot write a temporary file for {PROGRAM}: {err.strerror}") from err
    try:
        hosts = hosts_from_json(result.out)
    except OverLimit as err:
        raise LimitError(
            f"{path}: cannot read the output of {PROGRAM}: {err.message}", hint=input_files.LIMITS_HINT
        ) from err
    except (ValueError, KeyError, TypeError, AttributeError) as err:
        raise UsageError(f"{path}: cannot parse the output of `{PROGRAM} --list`", hint=hint) from err
    unparsed = re.findall(r"Unable to parse (.+?) as an inventory source", " ".join(result.err.split()))
    if os.path.abspath(path) in unparsed:  # Ansible exits with 0 if it could parse the group source
        raise UsageError(f"{path}: {PROGRAM} could not parse any file at this path", hint=hint)
    return hosts, [f"Ansible could not fully parse {name}" for name in unparsed]


@contextlib.contextmanager
def _group_source(derived: DerivedGroups) -> Iterator[list[str]]:
    """Write a temporary Ansible inventory that defines the ``derived`` groups, and yield its ``-i`` arguments."""
    if not derived:
        yield []
        return
    conditions = {name: f"group_names | intersect({list(sources)}) | length > 0" for name, sources in derived.items()}
    # Use a private directory, because Ansible also reads any group_vars next to this file.
    with tempfile.TemporaryDirectory(prefix="requorum-") as directory:
        path = Path(directory, "groups.yml")
        path.write_text(json.dumps({"plugin": "constructed", "strict": True, "groups": conditions}))
        yield ["-i", str(path)]


def hosts_from_json(text: str) -> tuple[AnsibleHost, ...]:
    """Return the hosts in the output of ``ansible-inventory --list``."""
    listing = document.parse_json(text)
    variables = listing.pop("_meta")["hostvars"]
    if not all(isinstance(values, dict) for values in variables.values()):
        raise TypeError("hostvars")
    groups = Groups()
    for name, body in listing.items():
        groups.add_group(name)
        for child in body.get("children", ()):
            groups.add_child(name, groups.add_group(str(child)))
        groups.add_hosts([str(host) for host in body.get("hosts", ())], name, 0, {})
    names = sorted({*groups.hosts, *variables})
    limits.HOSTS.check(len(names))
    groups.index()
    return tuple(
        AnsibleHost(name=name, groups=tuple(sorted(groups.groups_of(name))), variables=variables.get(name, {}))
        for name in names
    )
