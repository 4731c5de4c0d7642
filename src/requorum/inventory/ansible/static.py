"""Read a static inventory without Ansible, and merge each host's variables by Ansible's precedence."""

import functools
import os
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path

from requorum.base.errors import UsageError
from requorum.base.user_input import input_files
from requorum.inventory import limits
from requorum.inventory.ansible import document, files
from requorum.inventory.ansible.directories import Lister
from requorum.inventory.ansible.groups import ALL, Groups, combine
from requorum.inventory.ansible.settings import Settings
from requorum.inventory.ansible.values import VAULT_HEADER, AnsibleHost, DerivedGroups, ReaderGaps, Vaulted

VARS_DIRECTORIES = ("group_vars", "host_vars")
_Variables = dict[str, object]
RESERVED_VARIABLES = frozenset(
    (
        "ansible_async_path",
        "ansible_collection_name",
        "ansible_config_file",
        "ansible_dependent_role_names",
        "ansible_diff_mode",
        "ansible_facts",
        "ansible_forks",
        "ansible_inventory_sources",
        "ansible_limit",
        "ansible_play_batch",
        "ansible_play_hosts",
        "ansible_play_hosts_all",
        "ansible_play_role_names",
        "ansible_playbook_python",
        "ansible_role_name",
        "ansible_role_names",
        "ansible_run_tags",
        "ansible_skip_tags",
        "ansible_verbosity",
        "ansible_version",
        "group_names",
        "groups",
        "hostvars",
        "inventory_dir",
        "inventory_file",
        "inventory_hostname",
        "inventory_hostname_short",
        "play_hosts",
        "playbook_dir",
        "role_name",
        "role_names",
        "role_path",
        "role_uuid",
    )
)
"""Variable names that Ansible reserves. Values that an inventory assigns to them are ignored."""


def read(path: Path, derived: DerivedGroups, settings: Settings, gaps: ReaderGaps) -> tuple[AnsibleHost, ...]:
    """Return the hosts of an inventory file or directory, sorted by name. Raises UsageError if it is invalid."""
    groups, lister = Groups(merge=settings.merge, safe_names=settings.safe_names), Lister()
    with input_files.parsing(path):
        if path.is_dir():
            files.read_directory(path, groups, settings, lister, gaps)
        else:
            files.read_file(path, groups, settings, gaps.notes)
        groups.finalize(derived)
        memberships = {host: groups.groups_of(host) for host in sorted(groups.hosts)}
        layers = _layers(path, groups, memberships, settings, lister, gaps)
        _check_size((layer for stages in layers.values() for stage in stages for layer in stage), merge=settings.merge)
    hosts = []
    for name, stages in layers.items():
        # Merging is not associative, and Ansible merges each stage on its own first.
        variables = combine((combine(stage, merge=settings.merge) for stage in stages if stage), merge=settings.merge)
        for key in variables.keys() & RESERVED_VARIABLES:
            del variables[key]
        hosts.append(AnsibleHost(name=name, groups=tuple(sorted(memberships[name])), variables=variables))
    return tuple(hosts)


def check_vars_files(path: Path, settings: Settings) -> None:
    """Raise LimitError if a ``group_vars`` or ``host_vars`` file that Ansible might read is too large or complex."""
    with input_files.parsing(path):
        for root in dict.fromkeys(_roots(path, settings)):
            for kind in VARS_DIRECTORIES:
                _check_vars_limits(root / kind, settings)


def _roots(path: Path, settings: Settings) -> tuple[Path, Path]:
    """Return the directories of the inventory and of the playbooks. Both can hold vars files."""
    inventory_dir = path if path.is_dir() else path.parent
    return Path(os.path.realpath(inventory_dir)), Path(os.path.realpath(settings.playbook_dir))


def _layers(
    path: Path,
    groups: Groups,
    memberships: Mapping[str, Sequence[str]],
    settings: Settings,
    lister: Lister,
    gaps: ReaderGaps,
) -> dict[str, list[list[_Variables]]]:
    """Return the variable mappings that apply to each host, grouped by precedence level from lowest to highest."""
    inventory_dir, playbook_dir = _roots(path, settings)
    roots = dict.fromkeys((inventory_dir, playbook_dir))
    gaps.needs_ansible |= any(os.path.isdir(root / "vars_plugins") for root in roots)
    if inventory_dir != playbook_dir and any(os.path.isdir(playbook_dir / kind) for kind in VARS_DIRECTORIES):
        label = "the current directory" if playbook_dir == Path.cwd() else "playbook_dir"
        gaps.notes.append(
            f"the group_vars and host_vars in {label} ({playbook_dir}) also apply to this inventory, as they do in "
            "Ansible"
        )

    @functools.cache
    def group_vars(root: Path | None, scope: str) -> dict[str, _Variables]:
        if root is None:
            return {name: group.variables for name, group in groups.groups.items()}
        names = [ALL] if scope == ALL else sorted({name for names in memberships.values() for name in names})
        return _read_vars_files(root / "group_vars", names, settings, lister, gaps)

    origins = {"inventory": None, "plugins_inventory": inventory_dir, "plugins_play": playbook_dir}
    layers: dict[str, list[list[_Variables]]] = {host: [] for host in memberships}
    for entry in settings.precedence:
        scope, _, origin = entry.partition("_")
        for host, names in memberships.items():
            source = group_vars(origins[origin], scope)
            layers[host].append([source[name] for name in ([ALL] if scope == ALL else names) if source.get(name)])
    host_vars = [_read_vars_files(root / "host_vars", memberships, settings, lister, gaps) for root in roots]
    for host, stages in layers.items():
        stages += [[source[host]] for source in (groups.hosts, *host_vars) if host in source]
    return layers


def _check_size(layers: Iterable[_Variables], *, merge: bool) -> None:
    """Raise OverLimit if ``layers`` hold too many variables in total. Nested values count only if ``merge`` is set."""
    sizes: dict[int, int] = {}

    def nested_size(layer: _Variables) -> int:
        if id(layer) not in sizes:
            sizes[id(layer)] = len(layer) + sum(
                nested_size(value) for value in layer.values() if isinstance(value, dict)
            )
        return sizes[id(layer)]

    limits.VARIABLES.check(sum(nested_size(layer) if merge else len(layer) for layer in layers))


def _read_vars_files(
    directory: Path, names: Iterable[str], settings: Settings, lister: Lister, gaps: ReaderGaps
) -> dict[str, dict[str, object]]:
    """Return the variables in ``directory`` for each group or host in ``names``. Raises UsageError for an invalid file."""
    if not os.path.isdir(directory):
        return {}
    # Ansible treats a name that is an absolute path as a chroot, and loads no vars files for it.
    files = {name: _find(directory, name, settings, lister) for name in names if not name.startswith("/")}
    for path in lister.reserve(path for paths in files.values() for path in paths):
        input_files.read(path)  # fail before the other files are parsed
    return {
        name: combine((_variables(path, gaps) for path in paths), merge=settings.merge) for name, paths in files.items()
    }


def _check_vars_limits(directory: Path, settings: Settings) -> None:
    """Raise LimitError if any vars file in ``directory`` is too large or complex, even one that no host uses."""
    lister = Lister()
    names = lister.names(directory) if os.path.isdir(directory) and os.access(directory, os.R_OK) else []
    for name in names:
        try:
            _read_vars_files(directory, [name], settings, lister, ReaderGaps())
        except input_files.LimitError:
            raise
        except UsageError:
            continue  # Ansible reports the error if it uses the file


def _find(directory: Path, name: str, settings: Settings, lister: Lister) -> list[Path]:
    """Return the vars files of a group or host.

    The first existing path among NAME, NAME.yml, NAME.yaml and NAME.json is used. A directory is searched recursively.
    """

    def include(path: Path) -> bool:
        suffix = os.path.splitext(path.name)[1]
        if path.name.startswith(".") or path.name.endswith("~"):
            return False
        return not suffix if os.path.isdir(path) else os.path.isfile(path) and suffix in ("", *settings.vars_extensions)

    for extension in ("", *settings.vars_extensions):
        dot = "." if extension and "." not in extension else ""
        path = os.path.join(directory, name + dot + extension)
        if os.path.exists(path):
            return list(lister.walk(Path(path), include)) if os.path.isdir(path) else [Path(path)]
    return []


def _variables(path: Path, gaps: ReaderGaps) -> dict[str, object]:
    raw = input_files.read(path)
    if raw.startswith(VAULT_HEADER):
        gaps.needs_ansible = True
        gaps.notes.append(f"{path} is encrypted with ansible-vault and was skipped")
        return {}
    with input_files.parsing(path):
        variables = document.parse(raw).value or {}
    if not isinstance(variables, dict):
        raise UsageError(f"{path}: variables must be a mapping", hint="write one `name: value` pair per line")
    gaps.notes += [f"{path}: {key} is encrypted" for key, value in variables.items() if isinstance(value, Vaulted)]
    return variables
