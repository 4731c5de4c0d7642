"""Delete a backup's files, and judge what has no manifest: running or failed uploads, and interrupted deletions."""

import re
from collections.abc import Iterator

from requorum.features.backups import catalog
from requorum.features.backups.catalog import Entry, StoredBackup
from requorum.features.backups.selection import SKEW, Backup
from requorum.features.backups.stores import signatures
from requorum.survey.evidence.backup_ids import id_time

ABANDONED_SECONDS = 86400.0
ONLY_HIDDEN = (
    "the bucket has versioning or object lock, so the deleted backups are only hidden; their data stays until a "
    "lifecycle rule removes it"
)
_UPLOADED = re.compile(r"(snapshot\.db|config\.tar|secrets\.tar)\.zst(\.age)?|SHA256SUMS|manifest\.json")
_PARTIAL = re.compile(r"\.(.+)\.[0-9a-f]{12}\.part")


def own_files(entry: Entry) -> list[str]:
    """Return the files whose names show that requorum wrote them."""
    kinds = _is_uploaded, catalog.is_verification, catalog.is_arrival, catalog.is_hold
    return [name for name in entry.objects if any(is_kind(_final_name(name)) for is_kind in kinds)]


def delete_files(copy: StoredBackup) -> Iterator[bool]:
    """Delete the files that requorum wrote, the manifest first. After each, yield whether the store only hid it."""
    entry = copy.entry
    listed = [file.name for file in copy.manifest.files] if copy.manifest else []
    for name in sorted({*listed, *own_files(entry)}, key=lambda name: (name != catalog.MANIFEST, name)):
        yield entry.store.delete(entry.key(name))


def is_upload_after(entry: Entry, newest: Backup) -> bool:
    """Return whether an upload began after ``newest``, by the writer's clock or by the store's."""
    times = [stored.modified for name, stored in entry.objects.items() if _is_uploaded(name)]
    if not times:
        return False
    started = id_time(entry.id)
    by_writer = started > id_time(newest.id) and started <= max(times) + SKEW
    copied = not newest.time_confirmed and newest.stored > newest.taken and entry.id < newest.id
    return by_writer or (min(times) > newest.stored and not copied)


def is_abandoned(entry: Entry, newest: Backup, now: float) -> bool:
    """Return whether nothing was written for a day, by both this machine's clock and the store's."""
    touched = max(stored.modified for stored in entry.objects.values())
    return touched + ABANDONED_SECONDS < min(now, newest.stored)


def _is_uploaded(name: str) -> bool:
    return bool(_UPLOADED.fullmatch(_final_name(name)))


def _final_name(name: str) -> str:
    name = match[1] if (match := _PARTIAL.fullmatch(name)) else name
    return signatures.subject_of(name) or name
