"""Keep every prune away from the backups that an unfinished run needs.

A hold is the object ``held-by-RUN`` beside a backup. It also keeps the archived entries after that backup. Earlier
releases know only pins, so a backup without one gets a pin with a content of its own.

Invariants:

1. No other pin is replaced or deleted.
2. Credentials that may not delete leave nothing in force: they write no pin, and release a hold by emptying it.
"""

from requorum.features.backups import catalog
from requorum.features.backups.catalog import Entry
from requorum.features.backups.stores.base import Denied, put_retrying


def place(entry: Entry, run: str) -> None:
    """Hold a backup for a run. Raises StoreError."""
    key = entry.key(catalog.HOLD_PREFIX + run)
    if run in entry.held_by:
        return
    may_delete = _delete_if_allowed(entry, key)
    put_retrying(entry.store, key, lambda: [f"requorum keeps this backup until run {run} ends.\n".encode()])
    if may_delete and catalog.PIN not in catalog.refresh(entry).objects:
        write_pin(entry)


def write_pin(entry: Entry) -> None:
    """Write the pin that shows a backup's holds to earlier releases. Raises StoreError."""
    put_retrying(entry.store, entry.key(catalog.PIN), lambda: [catalog.PIN_FOR_HOLDS])


def release(entry: Entry, run: str) -> None:
    """Remove a run's hold, and with the last hold the pin that showed it. Raises StoreError."""
    key = entry.key(catalog.HOLD_PREFIX + run)
    if not _delete_if_allowed(entry, key):
        put_retrying(entry.store, key, lambda: [b""])
    # Of two runs that end together, at least one sees that no hold is left.
    if not catalog.refresh(entry).held_by and catalog.read_record(entry, catalog.PIN) == catalog.PIN_FOR_HOLDS:
        entry.store.delete(entry.key(catalog.PIN))


def _delete_if_allowed(entry: Entry, key: str) -> bool:
    try:
        entry.store.delete(key)
    except Denied:
        return False
    return True
