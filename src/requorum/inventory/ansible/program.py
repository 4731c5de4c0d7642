"""Read an inventory with the operator's ``ansible-inventory``."""

import contextlib
import json
import os
import re
import tempfile
from collections.abc import Iterator
from pathlib import Path

from requorum import input_files, shellwords
from requorum.errors import UsageError
from requorum.hosts.system import commands
from requorum.input_files import LimitError, OverLimit
from requorum.inventory import limits
from requorum.inventory.ansible import document
from requorum.inventory.ansible.groups import Groups
from requorum.inventory.ansible.settings import Settings
from requorum.inventory.ansible.values import AnsibleHost, DerivedGroups

NAME = "ansible-inventory"
TIMEOUT_SECONDS = 120.0
_INHERITED_ENV = ("HOME", "LOGNAME", "PATH", "PYTHONPATH", "TMPDIR", "USER", "VIRTUAL_ENV")


def read(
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
        raise LimitError(f"{path}: {NAME} {err.outcome}", hint=input_files.LIMITS_HINT) from err
    except commands.ProgramError as err:
        detail = " ".join(err.detail[-4000:].split())[-400:]
        raise UsageError(f"{path}: {NAME} {err.outcome}{f': {detail}' if detail else ''}", hint=hint) from err
    except OSError as err:
        raise UsageError(f"{path}: cannot write a temporary file for {NAME}: {err.strerror}") from err
    try:
        hosts = hosts_from_json(result.out)
    except OverLimit as err:
        raise LimitError(
            f"{path}: cannot read the output of {NAME}: {err.message}", hint=input_files.LIMITS_HINT
        ) from err
    except (ValueError, KeyError, TypeError, AttributeError) as err:
        raise UsageError(f"{path}: cannot parse the output of `{NAME} --list`", hint=hint) from err
    unparsed = re.findall(r"Unable to parse (.+?) as an inventory source", " ".join(result.err.split()))
    if os.path.abspath(path) in unparsed:  # Ansible exits with 0 if it could parse the group source
        raise UsageError(f"{path}: {NAME} could not parse any file at this path", hint=hint)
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
