"""What the core uses to read stores: their listings, their backups and the WAL archive."""

from requorum.features.backups.archive.layout import Span
from requorum.features.backups.archive.shipments import Archived
from requorum.features.backups.host_archive import Saved
from requorum.features.backups.reading.archived_log import ArchiveConnection, ArchivedLog
from requorum.features.backups.reading.backup_names import resolve as resolve_name
from requorum.features.backups.reading.stored import StoredBackups
from requorum.features.backups.reading.stores import Client, Stores

__all__ = [
    "ArchiveConnection",
    "Archived",
    "ArchivedLog",
    "Client",
    "Saved",
    "Span",
    "StoredBackups",
    "Stores",
    "resolve_name",
]
