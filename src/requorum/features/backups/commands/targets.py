"""Choose and open the stores that a backup command works on.

A store has one directory for each cluster. ``--cluster`` is looked up in the inventory first, and then among those
directories, so that backups stay reachable when their cluster or its inventory is gone.
"""

import contextlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from requorum.base.errors import UsageError
from requorum.features.backups import catalog
from requorum.features.backups.stores.base import Store
from requorum.features.backups.stores.opening import open_stores
from requorum.inventory.backups import BackupSettings, StoreSettings
from requorum.inventory.find import DEFAULT_FILES
from requorum.inventory.inventory import Inventory, other_clusters
from requorum.operations import hosts, recovery_stores
from requorum.operations.hosts import ClusterAccess, HostSelection

__all__ = ["Target", "open_targets", "require_valid_settings", "store_settings"]


@dataclass(frozen=True, slots=True, kw_only=True)
class Target:
    """One cluster's backups.

    - ``cluster``: the cluster's directory in each store. Empty if there is neither an inventory nor a backup.
    - ``access``: the cluster's hosts, or None without an inventory. Its ``programs`` are not looked up.
    - ``settings``: the inventory's settings for each of ``stores``, if there is an inventory.
    """

    cluster: str
    stores: tuple[Store, ...]
    access: ClusterAccess | None = None
    settings: tuple[StoreSettings, ...] = ()


def require_valid_settings(settings: BackupSettings) -> None:
    """Raise UsageError if the inventory's backup settings are invalid."""
    if settings.problem:
        raise UsageError(settings.problem, hint="correct the inventory's backup settings")


def store_settings(inventory: Inventory | None, urls: Sequence[str] = ()) -> tuple[StoreSettings, ...]:
    """Return the stores in ``urls``, or else the inventory's, or else the default directory.

    A URL that the inventory also lists takes its options from there. Raises UsageError for an invalid URL, or if the
    inventory's settings are needed and invalid.
    """
    if inventory and not urls:
        require_valid_settings(inventory.backups)
    configured = inventory.backups.stores if inventory else ()
    signing = inventory.backups.signing if inventory else None
    if named := recovery_stores.named(configured, urls, signing):
        return named
    return configured or (recovery_stores.default_store(signing),)


@contextlib.contextmanager
def open_targets(at: HostSelection, urls: Sequence[str] = (), *, every: bool = False) -> Iterator[list[Target]]:
    """Yield a target for each selected cluster. Opening them contacts a host only if it has a store.

    Without an inventory, ``at.cluster`` is a directory in the stores. It may be omitted if they have only one, or if
    ``every`` allows all of them to be selected.
    """
    has_inventory = at.given or any(Path(name).is_file() for name in DEFAULT_FILES)
    if has_inventory:
        with contextlib.ExitStack() as stack:
            yield [_open_with_inventory(stack, selection, urls) for selection in hosts.select_clusters(at)]
    else:
        with open_stores(store_settings(None, urls)) as stores:
            names = _select_directories(stores, at.cluster, every=every)
            yield [Target(cluster=name, stores=tuple(stores)) for name in names]


def _open_with_inventory(stack: contextlib.ExitStack, at: HostSelection, urls: Sequence[str]) -> Target:
    """Open the stores of the cluster ``at.cluster``. They stay open until ``stack`` closes."""
    main = replace(at, cluster="").inventory()
    listed = _find_cluster(main, at.cluster)
    inventory = listed or main

    settings = store_settings(inventory, urls)
    addresses = {host.name: host.address for host in inventory.hosts}
    # The prompt for unknown host keys would contact every host.
    connections = stack.enter_context(hosts.connect(addresses, replace(at, accept=None)))
    stores = tuple(stack.enter_context(open_stores(settings, connections)))

    if listed is None:
        # The cluster only shares the main cluster's stores, so the inventory's hosts and policies do not apply to it.
        return Target(cluster=_select_directories(stores, at.cluster)[0], stores=stores)
    if at.cluster:
        # The name may be that of a directory, which other commands do not accept.
        at = replace(at, cluster=inventory.cluster_option or main.cluster)
    access = ClusterAccess(inventory=inventory, connections=connections, programs=None, where=at)
    return Target(cluster=inventory.backup_name, stores=stores, access=access, settings=settings)


def _find_cluster(main: Inventory, name: str) -> Inventory | None:
    """Return the inventory's cluster with this name, or else the one whose directory in the stores has this name."""
    by_name = {"": main, main.cluster: main, **other_clusters(main)}
    by_directory = {cluster.backup_name: cluster for cluster in by_name.values()}
    return by_name.get(name) or by_directory.get(name)


def _select_directories(stores: Sequence[Store], wanted: str, *, every: bool = False) -> list[str]:
    """Return the clusters' directories that ``wanted`` selects, or one empty name if it selects all and there is none.

    Raises UsageError if ``wanted`` is unknown or ambiguous, or the error of a store that may have the directory.
    """
    entries, failures = catalog.list_stores(stores)
    names = sorted({entry.cluster for entry in entries})
    hint = f"use `--cluster NAME` with one of: {', '.join(names)}" if names else "name a store with `--store URL`"

    if wanted not in ("", hosts.ALL):
        if wanted in names:
            return [wanted]
        if failures:
            raise failures[0]
        raise UsageError(f"the stores have no backup of a cluster named {wanted!r}", hint=hint)
    if not names:
        if failures:
            raise failures[0]
        return [""]
    if wanted == hosts.ALL or every or len(names) == 1:
        return names
    raise UsageError("the stores hold several clusters", hint=hint)
