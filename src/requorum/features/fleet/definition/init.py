"""Write a fleet file for a directory of inventories."""

import contextlib
import itertools
import os
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from requorum.base.errors import RequorumError, UsageError
from requorum.base.serialization import yaml_writer
from requorum.base.user_input import input_files
from requorum.features.fleet.definition import entries, fleet_file, names
from requorum.features.fleet.model import Fleet
from requorum.hosts.system import files
from requorum.inventory import find, kubespray, yaml_tree
from requorum.inventory import inventory as native
from requorum.inventory.ansible import inventory as ansible
from requorum.inventory.ansible.directories import Lister
from requorum.inventory.ansible.files import is_dynamic_inventory
from requorum.inventory.fields import CONTROL_CHARS, Field

_HEADER = """\
schema: {schema}
# Results and plans are stored under the names in this file, so choose them before the first check.
fleet: {name}

# A cluster is overdue after two periods without a check or a backup. Write `never` if none is expected.
every: {{check: 1d, backup: 1d}}

# An entry can also have:
#   labels: {{site: berlin}}    to select it with `-l site=berlin`
#   priority: 10              higher values start first; the default is 0
#   management: true          the fleet's Kubernetes Jobs run on this cluster
clusters:
"""


@dataclass(frozen=True, slots=True)
class _Found:
    """An inventory, with the cluster ``name`` that it sets and the ``others`` that run on the same hosts.

    ``members`` holds the etcd hosts of an Ansible inventory.
    """

    path: Path
    name: str = ""
    others: tuple[str, ...] = ()
    members: frozenset[kubespray.KubesprayHost] = frozenset()


def _search(directory: Path, fleet_path: Path) -> tuple[list[_Found], list[str]]:
    """Return the inventories under ``directory``, and notes on the files that are invalid or were skipped.

    Neither Ansible nor an inventory script is run. An invalid native inventory is listed, but an invalid Ansible one is
    skipped. So is one that fails the ownership check, has ``backups_only``, or links to a listed one.
    """
    notes: list[str] = []
    found: dict[tuple[str, str], _Found] = {}
    with input_files.parsing(directory):
        paths = list(_candidates(directory, notes))
    for path in sorted(paths, key=lambda path: os.path.realpath(path) != str(path)):  # originals before links
        if (target := os.path.realpath(path)) == str(fleet_path):
            continue
        variables = path.parent / "group_vars"  # these can make a shared hosts file describe another cluster
        identity = target, os.path.realpath(variables) if os.path.isdir(variables) else ""
        if identity in found:
            notes.append(f"skipped {path}: the same file as {found[identity].path}")
            continue
        try:
            found[identity] = _read(path, notes)
        except UsageError as err:
            notes.append(f"skipped {err.message}")
    return [*_distinct(sorted(found.values(), key=lambda inventory: inventory.path), notes)], notes


def _distinct(found: list[_Found], notes: list[str]) -> Iterator[_Found]:
    """Skip a directory's second inventory of one cluster, such as Kubespray's inventory.ini next to hosts.yaml."""
    seen: dict[object, _Found] = {}
    for inventory in found:
        first = seen.setdefault((inventory.path.parent, inventory.members), inventory)
        if first is inventory or not inventory.members or not names.is_generic(inventory.path.name):
            yield inventory
        else:
            notes.append(f"skipped {inventory.path}: the same etcd hosts as {first.path}")


def _candidates(directory: Path, notes: list[str]) -> Iterator[Path]:
    def include(path: Path) -> bool:
        if not entries.is_searched(path):
            return False
        if CONTROL_CHARS.search(path.name):
            notes.append(f"skipped {str(path)!r}: the name contains a control character")
            return False
        if not os.path.isdir(path):
            static = path.suffix.lower() in ("", *names.SUFFIXES) and path.name != "ansible.cfg"
            return static or is_dynamic_inventory(path)
        if not os.access(path, os.R_OK | os.X_OK):
            notes.append(f"skipped {path}: Permission denied")
            return False
        return not os.path.isdir(path / "member" / "snap")  # an etcd data dir

    return Lister().walk(directory, include)


def _read(path: Path, notes: list[str]) -> _Found:
    if reason := entries.distrust_reason(path):
        raise UsageError(f"{path}: not trusted, because {reason}")
    try:
        tree = find.parse_if_native(path)
        inventory = native.from_tree(tree, path) if tree else None
    except UsageError as err:
        if path.name not in find.DEFAULT_FILES and native.SCHEMA.encode() not in input_files.read(path):
            raise
        notes.append(f"{err.message}; the cluster is listed, but fails until this is corrected")
        return _Found(path)
    if inventory is None:
        return _ansible(path)
    if inventory.backups_only:
        raise UsageError(f"{path}: the inventory is for backups only")
    return _Found(path, Field(yaml_tree.value_of(tree))["cluster"].text(), tuple(inventory.others))


def _ansible(path: Path) -> _Found:
    hosts = kubespray.kubespray_hosts(ansible.load_with_groups(path, kubespray.DERIVED_GROUPS, use_ansible=False))
    members = frozenset(replace(host, notes=(), etcd_member_name="") for host in hosts if kubespray.ETCD in host.roles)
    if not members:
        raise UsageError(f"{path}: no host is in the 'etcd' group")
    return _Found(
        path, members=members, others=("events",) if any(host.etcd_events_cluster_enabled for host in hosts) else ()
    )


def write(directory: Path, target: Path, *, force: bool) -> Fleet:
    """List the inventories under ``directory`` in the fleet file ``target``. The fleet's notes say what was skipped.

    Raises UsageError if there is no inventory, or if ``target`` exists and ``force`` is not set.
    """
    directory, path = Path(os.path.realpath(directory)), Path(os.path.realpath(target))
    if os.path.exists(target) and not os.path.isfile(target):
        raise UsageError(f"{target}: not a regular file", hint="specify the file to write with `-f FILE`")
    if os.path.lexists(target) and not force:
        raise UsageError(
            f"{target} already exists",
            changed="nothing was changed",
            hint="write another file with `-f FILE`, or add `--force` to replace it and discard its labels and priorities",
        )
    found, notes = _search(directory, path)
    if not found:
        raise UsageError(
            "; ".join([f"{directory}: no usable inventory was found", *notes[:3]]),
            hint="specify a directory with requorum.yaml files or Ansible inventories that no other user can modify",
        )
    header = _HEADER.format(schema=fleet_file.SCHEMA, name=_scalar(names.of_fleet(path)))
    content = (header + "".join(_entries(found, directory, path.parent))).encode()
    fleet = fleet_file.parse(content, target)
    _save(path, content)
    return replace(fleet, notes=(*notes, *fleet.notes))


def _entries(found: Sequence[_Found], directory: Path, base: Path) -> Iterator[str]:
    taken: set[str] = set()
    for inventory, preferred in zip(found, _preferred_names(found, directory), strict=True):
        relative = os.path.relpath(inventory.path, base)
        location = f"./{relative}" if relative.startswith("~") else relative
        for select in ("", *inventory.others):
            suffixes = itertools.chain([""], map(str, itertools.count(2)))
            name = next(name for name in (names.join(preferred, select, end) for end in suffixes) if name not in taken)
            taken.add(name)
            yield f"  - name: {_scalar(name)}\n    inventory: {_scalar(location)}\n"
            if select:
                yield f"    cluster: {_scalar(select)}\n"


def _preferred_names(found: Sequence[_Found], directory: Path) -> list[str]:
    """Name each cluster as its inventory does. Where names collide, use the end of the path, and then all of it."""
    short = [names.of_inventory(inventory.path) for inventory in found]
    long = [names.of_inventory(inventory.path, inventory.path.relative_to(directory).parts) for inventory in found]
    chosen = [names.join(inventory.name) for inventory in found]
    for fallbacks in (short, long):
        counts = Counter(chosen)
        chosen = [name if name and counts[name] == 1 else other for name, other in zip(chosen, fallbacks, strict=True)]
    return chosen


def _scalar(text: str) -> str:
    return yaml_writer.config(text).splitlines()[0]


def _save(path: Path, content: bytes) -> None:
    try:
        files.write_durably(path, content, 0o644)
    except OSError as err:
        with contextlib.suppress(OSError):
            files.partial_path(path).unlink()
        raise RequorumError(f"cannot write {path}: {err.strerror}", hint="choose another path with `-f FILE`") from err
