"""Estimate how long a recovery from the stores would take, from what a listing shows."""

from collections.abc import Sequence

from requorum.plans import outage
from requorum.reports.backup_freshness import StoreFreshness
from requorum.reports.ready import RestoreEstimate

ENTRIES_PER_SECOND = 10_000
"""About half the rate at which etcd applies Kubernetes' transactions in ``./dev bench replay``."""


def estimate(stores: Sequence[StoreFreshness], *, pods: bool) -> RestoreEstimate | None:
    """Return the estimate for the store with the latest data, or None if none has a usable backup."""
    store = max((store for store in stores if store.work), key=_rank, default=None)
    if store is None or store.work is None:
        return None
    work = store.work
    copying = work.db_bytes / outage.BYTES_PER_SECOND
    # A test restore measured the restoring and opening of this db, but not its download or its way to the members.
    opening = copying if work.test_restore_seconds is None else work.test_restore_seconds
    seconds = outage.FIXED_SECONDS + outage.POD_SECONDS * pods + copying + opening + work.entries / ENTRIES_PER_SECOND
    return RestoreEstimate(seconds=round(seconds), store=store.store, work=work, entries_per_second=ENTRIES_PER_SECOND)


def _rank(store: StoreFreshness) -> tuple[bool, str]:
    """Prefer a store that outlasts the members' disks, and then the one that reaches the latest time."""
    return not store.on_cluster_host, max(store.archived_at, store.newest.time if store.newest else "")
