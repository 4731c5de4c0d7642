"""Keep an archiver's knowledge of a store fresh. Listing a large store every second would cost too much."""

import time

from requorum.base.messages.reasons import Reason
from requorum.features.backups import catalog, empty_stores
from requorum.features.backups.selection import Backup
from requorum.features.backups.stores.base import Altered, Missing, Store, put_retrying
from requorum.features.backups.timelines.history import read_history
from requorum.features.backups.timelines.listing import Listing, list_recent

_MAX_AGE_SECONDS = 25.0
"""With a longer interval, each round lists the store, so that several archivers do not ship the same entries."""
_AGE_PER_COST = 200
"""A store is listed sooner if that takes only half a percent of the time."""


class StoreView:
    """One cluster's directory in a store, as of the monotonic time ``read_at``. The methods raise StoreError."""

    def __init__(self, store: Store, cluster: str) -> None:
        self._store, self._cluster = store, cluster
        self.listing, self.history = Listing(), read_history([])
        self.read_at = self._expires_at = 0.0
        self._last_put = ""

    def read(self) -> list[Reason]:
        """List the store. Return a warning if its backups have disappeared."""
        began = time.monotonic()
        self.listing = list_recent(self._store, self._cluster, self.listing.records)
        self.history, self.read_at = read_history([self.listing]), began
        self._expires_at = began + min((time.monotonic() - began) * _AGE_PER_COST, _MAX_AGE_SECONDS)
        return empty_stores.observe(self._store, self._cluster, [entry.id for entry in self.listing.complete])

    def put(self, key: str, content: bytes) -> None:
        """Store a shipment."""
        put_retrying(self._store, key, lambda: [content])
        self._last_put = key

    def still_holds(self, base: Backup | None) -> bool:
        """Return whether the listing is recent, and the store still has ``base`` and the last shipment.

        A lifecycle rule may have deleted the base. The shipment may have gone to an empty mount point.
        """
        if base is None or not self._last_put or time.monotonic() > self._expires_at:
            return False
        entry = base.copies[0].entry
        if catalog.refresh(entry).objects != entry.objects:
            return False
        try:
            next(self._store.get(self._last_put), b"")
        except (Missing, Altered):
            return False
        return True
