"""Remember on this machine that an upload failed, because a store that is full or down keeps no trace of it.

A marker is an empty file, so it can usually be created on a full disk.
"""

import contextlib
import time
from collections.abc import Sequence
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.base.runtime.state import file_key, state_directory
from requorum.features.backups import catalog
from requorum.features.backups.selection import SKEW
from requorum.features.backups.stores.base import Store, StoreError
from requorum.hosts.system import files


def record(cluster: str, stores: Sequence[Store], errors: Sequence[RequorumError | None]) -> None:
    """Mark the stores that have an error, and unmark the others."""
    failed = {store.url for store, error in zip(stores, errors, strict=True) if error}
    for store in stores:
        marker = _marker(store, cluster)
        with contextlib.suppress(OSError):
            if store.url in failed:
                files.make_dir(marker.parent)
                marker.touch()
            else:
                marker.unlink()


def is_outstanding(store: Store, cluster: str) -> bool:
    """Return whether this machine's last upload failed, and no other machine is known to have added a backup since."""
    try:
        failed = _marker(store, cluster).stat().st_mtime
    except OSError:
        return False
    try:
        complete = [entry for entry in catalog.list_entries(store, cluster) if entry.complete and not entry.unsigned]
    except StoreError:
        return True
    return not any(failed < entry.date <= time.time() + SKEW for entry in complete)


def _marker(store: Store, cluster: str) -> Path:
    return state_directory() / "failed-uploads" / file_key(store.url, cluster)
