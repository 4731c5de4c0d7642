"""A store in memory, with a simulated clock."""

from requorum.features.backups import catalog
from requorum.features.backups.archive import layout
from requorum.features.backups.stores.base import Missing, StoredObject, StoreError
from requorum.features.backups.timelines import records
from requorum.features.backups.timelines.listing import Listing


class MemoryStore:
    """It parses each object once, because a history lists the store hundreds of times."""

    server, on_cluster_host = "", False

    def __init__(self, url, clock):
        self.url, self.away, self._clock = url, False, clock
        self._content, self._listed, self._pieces, self._loaded, self._records = {}, {}, {}, {}, []

    def _require_present(self):
        if self.away:
            raise StoreError(f"{self.url}: away")

    def put(self, key, chunks):
        self._require_present()
        self._content[key] = content = b"".join(chunks)
        self._listed[key] = StoredObject(key=key, size=len(content), modified=self._clock())
        self._pieces[key] = layout.pieces_in([self._listed[key]])

    def get(self, key):
        self._require_present()
        if key not in self._content:
            raise Missing(key)
        yield self._content[key]

    def objects(self, directory=""):
        self._require_present()
        return [self._listed[key] for key in sorted(self._listed) if key.startswith(directory)]

    def delete(self, key):
        for table in (self._content, self._listed, self._pieces):
            table.pop(key, None)
        return False

    def listing(self):
        objects = self.objects()
        self._records = records.read_all(self, objects, self._records)
        pieces = [piece for found in self._pieces.values() for piece in found]
        listing = Listing(objects, catalog.entries_in(self, objects), pieces, [*self._records])
        for entry in listing.entries:
            if (version := (entry.id, len(entry.objects))) not in self._loaded:
                self._loaded[version] = catalog.load(entry)
            listing.loaded[entry.id] = self._loaded[version]
        return listing
