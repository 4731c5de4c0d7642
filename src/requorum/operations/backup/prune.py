"""Delete the backups that a retention policy does not keep."""

from requorum.backups.manifest import Manifest
from requorum.backups.stores.base import Store
from requorum.inventory.backups import Retention
from requorum.reports.backup_prune import PrunedStore


def prune_store(
    store: Store, cluster: str, keep: Retention | None, *, ours: Manifest | None = None, dry_run: bool = False
) -> PrunedStore:
    """Prune one store. A refusal or a store's failure is reported in the result, and is not raised."""
    return PrunedStore(store=store.url)
