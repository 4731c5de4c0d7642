"""Keep the backups of unnamed inventories that share a directory apart in the default store.

Such inventories all take their directory's name. A fleet backs each one up as ``DIRECTORY-FILE`` instead, and every
command uses that name once it is in the store. Configured stores are left out, because other machines must be able to
derive the name from the inventory alone.
"""

import glob
import os
import re
from dataclasses import replace

from requorum.inventory.inventory import Inventory, other_clusters, select_cluster

_USUAL_STEMS = ("requorum", "hosts", "inventory")


def for_reading(inventory: Inventory, store: str) -> Inventory:
    """Return the inventory with its file's backup name, if the directory ``store`` has that name."""
    renamed = _renamed(inventory)
    return renamed if renamed and _is_stored(renamed, store) else inventory


def for_writing(inventory: Inventory, store: str) -> Inventory:
    """Return the inventory with its file's backup name, if it needs one and that hides no backups in ``store``."""
    renamed = _renamed(inventory)
    shared = any(path != inventory.path for path in inventory.directory.glob(f"*{glob.escape(inventory.path.suffix)}"))
    return renamed if renamed and shared and not _is_stored(inventory, store) else inventory


def _renamed(inventory: Inventory) -> Inventory | None:
    main = inventory.main or inventory
    settings, path = main.backups, main.path
    if settings.name or settings.stores or settings.every or settings.problem:
        return None
    if main.cluster != _safe(path.parent.name) or path.stem in (*_USUAL_STEMS, main.cluster):
        return None
    main = replace(main, backups=replace(settings, name=f"{main.cluster}-{_safe(path.stem)}"))
    return select_cluster(main, inventory.cluster_option) if inventory.main else main


def _safe(name: str) -> str:
    return re.sub(r"[^\w.-]", "-", name)


def _is_stored(inventory: Inventory, store: str) -> bool:
    clusters = (inventory, *other_clusters(inventory).values())
    return any(os.path.isdir(os.path.join(store, cluster.backup_name)) for cluster in clusters)
