"""Keep the backups of unnamed inventories apart in the default store.

An unnamed inventory takes its directory's name, which ``edge/a.yaml`` shares with ``edge/b.yaml``, and
``a/inventory/hosts.ini`` with ``b/inventory/hosts.ini``. A fleet backs each one up under a longer name instead, and
every command uses that name once it is in the store. Configured stores are left out, because other machines must be able
to derive the name from the inventory alone.
"""

import glob
import os
import re
from dataclasses import replace
from pathlib import Path

from requorum.base.runtime.state import file_key
from requorum.inventory.inventory import Inventory, other_clusters, select_cluster

_USUAL_STEMS = ("requorum", "hosts", "inventory")
USUAL_DIRECTORIES = (*_USUAL_STEMS, "inventories", "ansible", "kubespray", "mycluster", "sample", "etcd")
"""Directory names that do not say which cluster an inventory describes."""


def for_reading(inventory: Inventory, store: str) -> Inventory:
    """Return the inventory with its file's backup name, if the directory ``store`` has that name."""
    renamed = _renamed(inventory)
    return renamed if renamed and _is_stored(renamed, store) else inventory


def for_writing(inventory: Inventory, store: str, root: Path) -> Inventory:
    """Return the inventory with its file's backup name, if it needs one and that hides no backups in ``store``.

    ``root`` is the fleet file's directory. Its name is not a site's, and may change with each release.
    """
    renamed = _renamed(inventory)
    return renamed if renamed and _is_shared(inventory.path, root) and not _is_stored(inventory, store) else inventory


def _renamed(inventory: Inventory) -> Inventory | None:
    main = inventory.main or inventory
    settings, path = main.backups, main.path
    if settings.name or settings.stores or settings.every or settings.problem:
        return None
    directory = path if os.path.isdir(path) else path.parent
    stem = "" if path.stem in (*_USUAL_STEMS, main.cluster) or path == directory else path.stem
    site = directory if stem else _site(directory)
    if main.cluster != _safe(directory.name) or (site == directory and not stem):
        return None
    # Without the hash, prod/eu.yaml would take the backups of a cluster that is named prod-eu.
    words = site.name[:24], stem[:24], file_key(*directory.relative_to(site.parent).parts, stem)[:6]
    main = replace(main, backups=replace(settings, name=_safe("-".join(filter(None, words))).lstrip(".-")))
    return select_cluster(main, inventory.cluster_option) if inventory.main else main


def _site(directory: Path) -> Path:
    """Return the nearest directory whose name says which cluster this is."""
    return next(path for path in (directory, *directory.parents) if path.name not in USUAL_DIRECTORIES)


def _is_shared(path: Path, root: Path) -> bool:
    """Return whether other inventories are likely to have the same default name as ``path``."""
    if path.stem in (*_USUAL_STEMS, path.parent.name) or os.path.isdir(path):
        return not root.is_relative_to(_site(path.parent))
    return any(other != path for other in path.parent.glob(f"*{glob.escape(path.suffix)}"))


def _safe(name: str) -> str:
    return re.sub(r"[^\w.-]", "-", name)


def _is_stored(inventory: Inventory, store: str) -> bool:
    clusters = (inventory, *other_clusters(inventory).values())
    return any(os.path.isdir(os.path.join(store, cluster.backup_name)) for cluster in clusters)
