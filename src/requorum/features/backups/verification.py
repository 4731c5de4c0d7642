"""Record the check of a stored copy, and compare the copy with its other records."""

import contextlib

from requorum.features.backups import catalog
from requorum.features.backups.catalog import Entry, StoredBackup
from requorum.features.backups.stores import signatures
from requorum.features.backups.stores.base import StoreError
from requorum.reports.backup_manifest import Manifest, Verification


def record(entry: Entry, check: Verification) -> bool:
    """Record a check, or return False if the backup was pruned. A record alone never makes a backup look complete."""
    if not (before := catalog.refresh(entry)).complete:
        return False
    catalog.write_verification(entry, check)
    after = before
    with contextlib.suppress(StoreError):
        if not (after := catalog.refresh(entry)).complete:
            for name in after.objects.keys() - before.objects.keys():
                if catalog.is_verification(signatures.subject_of(name) or name):
                    entry.store.delete(entry.key(name))
    return after.complete


def standing_failure(copy: StoredBackup, check: Verification) -> str:
    """Return the problem of the last test restore, which matching digests do not clear."""
    last = [other for other in (*copy.verifications, check) if other.method == "restore"][-1:]
    return f"the last test restore failed: {last[0].problem}" if last and not last[0].passed else ""


def sums_match(entry: Entry, manifest: Manifest) -> bool:
    """Return whether the copy's SHA256SUMS has every digest in its manifest."""
    raw = catalog.read_record(entry, catalog.SUMS) or b""
    return all(f"{file.sha256}  {file.name}".encode() in raw.splitlines() for file in manifest.files)
