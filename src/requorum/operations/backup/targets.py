"""Choose and open the stores that a backup command works on."""

import contextlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from requorum.backups import catalog
from requorum.backups.stores.base import Store
from requorum.backups.stores.opening import open_stores
from requorum.errors import UsageError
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
    return recovery_stores.named(configured, urls) or configured or (recovery_stores.default_store(),)


@contextlib.contextmanager
def open_targets(at: HostSelection, urls: Sequence[str] = (), *, every: bool = False) -> Iterator[list[Target]]:
    """Yield a target for each selected cluster. Opening them contacts a host only if it has a store.

    Without an inventory, ``at.cluster`` is a directory in the stores. It may be omitted if they have only one, or if
    ``every`` allows all of them to be selected.
    """
    if not at.given and not any(Path(name).is_file() for name in DEFAULT_FILES):
        with open_stores(store_settings(None, urls)) as stores:
            yield [Target(cluster=name, stores=tuple(stores)) for name in _stored_clusters(stores, at.cluster, every)]
        return
    with contextlib.ExitStack() as stack:
        yield [_open_target(stack, selection, urls) for selection in hosts.select_clusters(at)]


def _open_target(stack: contextlib.ExitStack, at: HostSelection, urls: Sequence[str]) -> Target:
    main = replace(at, cluster="").inventory()
    clusters = {"": main, main.cluster: main, **other_clusters(main)}
    clusters = {cluster.backup_name: cluster for cluster in clusters.values()} | clusters
    inventory = clusters.get(at.cluster, main)
    settings = store_settings(inventory, urls)
    addresses = {host.name: host.address for host in inventory.hosts}
    connections = stack.enter_context(hosts.connect(addresses, replace(at, accept=None)))
    stores = tuple(stack.enter_context(open_stores(settings, connections)))
    if at.cluster not in clusters:
        return Target(cluster=_stored_clusters(stores, at.cluster, False)[0], stores=stores)
    where = replace(at, cluster=at.cluster and (inventory.cluster_option or main.cluster))
    access = ClusterAccess(inventory=inventory, connections=connections, programs=None, where=where)
    return Target(cluster=inventory.backup_name, stores=stores, access=access, settings=settings)


def _stored_clusters(stores: Sequence[Store], wanted: str, every: bool) -> list[str]:
    entries, failures = catalog.list_stores(stores)
    names = sorted({entry.cluster for entry in entries})
    if failures and not (wanted in names if wanted not in ("", hosts.ALL) else names):
        raise failures[0]
    if wanted == hosts.ALL or (not wanted and (every or len(names) < 2)):
        return names or [""]
    if wanted in names:
        return [wanted]
    raise UsageError(
        f"the stores have no backup of a cluster named {wanted!r}" if wanted else "the stores hold several clusters",
        hint=f"use `--cluster NAME` with one of: {', '.join(names)}" if names else "name a store with `--store URL`",
    )
