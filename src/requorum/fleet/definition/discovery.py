"""Search a directory for inventories, without running Ansible or an inventory script."""

import os
from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from requorum import input_files
from requorum.errors import UsageError
from requorum.fleet.definition import globs, names
from requorum.inventory import detect, find, kubespray, native_yaml
from requorum.inventory import inventory as native
from requorum.inventory.ansible import files
from requorum.inventory.ansible import inventory as ansible
from requorum.inventory.ansible.directories import Lister
from requorum.inventory.fields import CONTROL_CHARS, Field


@dataclass(frozen=True, slots=True)
class Found:
    """An inventory, with the cluster ``name`` that it sets and the ``others`` that run on the same hosts.

    ``members`` holds the etcd hosts of an Ansible inventory.
    """

    path: Path
    name: str = ""
    others: tuple[str, ...] = ()
    members: frozenset[kubespray.KubesprayHost] = frozenset()


def search(directory: Path, fleet_path: Path) -> tuple[list[Found], list[str]]:
    """Return the inventories under ``directory``, and notes on the files that are invalid or were skipped."""
    notes: list[str] = []
    found: dict[tuple[str, str], Found] = {}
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


def _distinct(found: list[Found], notes: list[str]) -> Iterator[Found]:
    """Skip a directory's second inventory of one cluster, such as Kubespray's inventory.ini next to hosts.yaml."""
    seen: dict[object, Found] = {}
    for inventory in found:
        first = seen.setdefault((inventory.path.parent, inventory.members), inventory)
        if first is inventory or not inventory.members or not names.is_generic(inventory.path.name):
            yield inventory
        else:
            notes.append(f"skipped {inventory.path}: the same etcd hosts as {first.path}")


def _candidates(directory: Path, notes: list[str]) -> Iterator[Path]:
    def include(path: Path) -> bool:
        if not globs.is_searched(path):
            return False
        if CONTROL_CHARS.search(path.name):
            notes.append(f"skipped {str(path)!r}: the name contains a control character")
            return False
        if not os.path.isdir(path):
            static = path.suffix.lower() in ("", *names.SUFFIXES) and path.name != "ansible.cfg"
            return static or files.is_dynamic_inventory(path)
        if not os.access(path, os.R_OK | os.X_OK):
            notes.append(f"skipped {path}: Permission denied")
            return False
        return not os.path.isdir(path / "member" / "snap")  # an etcd data dir

    return Lister().walk(directory, include)


def _read(path: Path, notes: list[str]) -> Found:
    if reason := globs.distrust_reason(path):
        raise UsageError(f"{path}: not trusted, because {reason}")
    try:
        tree = detect.parse_if_native(path)
        inventory = native.from_tree(tree, path) if tree else None
    except UsageError as err:
        if path.name not in find.DEFAULT_FILES and native.SCHEMA.encode() not in input_files.read(path):
            raise
        notes.append(f"{err.message}; the cluster is listed, but fails until this is corrected")
        return Found(path)
    if inventory is None:
        return _ansible(path)
    if inventory.backups_only:
        raise UsageError(f"{path}: the inventory is for backups only")
    return Found(path, Field(native_yaml.value_of(tree))["cluster"].text(), tuple(inventory.others))


def _ansible(path: Path) -> Found:
    hosts = kubespray.kubespray_hosts(ansible.load_with_groups(path, kubespray.DERIVED_GROUPS, use_ansible=False))
    members = frozenset(replace(host, notes=(), etcd_member_name="") for host in hosts if kubespray.ETCD in host.roles)
    if not members:
        raise UsageError(f"{path}: no host is in the 'etcd' group")
    return Found(
        path, members=members, others=("events",) if any(host.etcd_events_cluster_enabled for host in hosts) else ()
    )
