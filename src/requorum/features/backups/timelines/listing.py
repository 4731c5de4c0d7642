"""Read what one store has of one cluster. Only records are read, so no key is needed."""

from collections.abc import Sequence
from dataclasses import dataclass, field, replace

from requorum.features.backups import catalog
from requorum.features.backups.archive import layout
from requorum.features.backups.archive.layout import Piece
from requorum.features.backups.catalog import Entry, StoredBackup
from requorum.features.backups.stores.base import Store, StoredObject, StoreError
from requorum.features.backups.timelines import records
from requorum.features.backups.timelines.lineage import Lineage
from requorum.features.backups.timelines.records import StoredRecord

_RECENT = 5


@dataclass(slots=True)
class Listing:
    """A cluster's objects in a store. ``loaded`` has the backups whose records were read, by ID."""

    objects: Sequence[StoredObject] = ()
    entries: list[Entry] = field(default_factory=list)
    pieces: list[Piece] = field(default_factory=list)
    records: list[StoredRecord] = field(default_factory=list)
    loaded: dict[str, StoredBackup] = field(default_factory=dict)

    @classmethod
    def of(cls, store: Store, objects: Sequence[StoredObject], known: Sequence[StoredRecord] = ()) -> "Listing":
        """Sort the objects, and read the timeline records that are not ``known``. Raises StoreError."""
        entries, pieces = catalog.entries_in(store, objects), layout.pieces_in(objects)
        return cls(objects, entries, pieces, records.read_all(store, objects, known))

    @property
    def complete(self) -> list[Entry]:
        """The backups whose upload finished, by descending ID."""
        return [entry for entry in self.entries if entry.complete]

    @property
    def trusted(self) -> list[Entry]:
        """The complete backups, without unsigned ones. Those must not crowd the others out of a partial reading."""
        return [entry for entry in self.complete if not entry.unsigned]

    @property
    def unsigned(self) -> list[str]:
        """The keys of the objects that would be used if they had a valid signature."""
        objects = [replace(stored, unsigned=False) for stored in self.objects if stored.unsigned]
        if not objects:
            return []
        keys = [stored.key for stored in objects if records.is_record(stored.key)]
        keys += [piece.key for piece in layout.pieces_in(objects)]
        return [*(it.key for entry in self.complete for it in entry.objects.values() if it.unsigned), *keys]

    def load(self, entries: Sequence[Entry]) -> "Listing":
        """Read the records of some backups. Raises StoreError."""
        self.loaded |= {copy.entry.id: copy for copy in catalog.load_all(entries)}
        return self

    def likely_latest(self, count: int = _RECENT) -> list[Entry]:
        """Return the few backups that the latest state can depend on. A store may have thousands."""
        by_id = self.trusted
        if len(Lineage(self.records).heads) > 1:  # only a manifest shows which of several clusters wrote it
            return by_id
        # A writer's clock may be wrong, and a copy of a store has new times.
        by_arrival = sorted(by_id, key=lambda entry: -entry.arrival)
        chosen = {entry.id for entry in (*by_id[:count], *by_arrival[:count])}
        # After a rollback, the latest backup is older than all those of the timeline that was given up.
        given_up = {it.record.timeline for it in self.records if it.record.cause in ("rollback", "wipe")}
        newest = sorted(self.records, key=lambda it: -len(it.record.follows))
        for stored in (*newest[:1], *(it for it in newest if it.record.timeline in given_up))[: 2 * count]:
            earlier = {*stored.record.earlier}
            chosen |= {stored.record.last_backup, *[entry.id for entry in by_arrival if entry.id in earlier][:2]}
        # A store that was away has no record yet of the last rollbacks, of which there may be several.
        chosen |= {stored.record.last_backup for stored in newest[:count]}
        bases = {piece.series.base for piece in self.pieces}
        chosen |= {*[entry.id for entry in by_arrival if entry.id in bases][: 2 * count]}
        return [entry for entry in by_id if entry.id in chosen]


def list_recent(store: Store, cluster: str, known: Sequence[StoredRecord] = ()) -> Listing:
    """Read as much of a cluster's directory as its latest state depends on. Raises StoreError."""
    listing = Listing.of(store, store.objects(cluster), known)
    return listing.load(listing.likely_latest())


def list_whole(store: Store, cluster: str) -> Listing:
    """Read the records of all of a cluster's backups. Raises StoreError."""
    listing = Listing.of(store, store.objects(cluster) if cluster else [])
    return listing.load(listing.entries)


def list_each(stores: Sequence[Store], cluster: str) -> tuple[dict[Store, Listing], list[StoreError]]:
    """Read several whole stores at once. Also return the error of each store that failed."""
    return catalog.from_each(stores, lambda store: list_whole(store, cluster))
