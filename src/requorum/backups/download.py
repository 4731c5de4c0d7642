"""Read a backup's files from a store, and check them against the manifest."""

import hashlib
from collections.abc import Iterator

from requorum.backups.catalog import StoredBackup
from requorum.backups.manifest import BackupFile, Manifest
from requorum.backups.stores.base import StoreError
from requorum.hosts import activity


class Altered(StoreError):
    """A stored file differs from its description in the manifest."""


def checked_chunks(backup: StoredBackup, file: BackupFile) -> Iterator[bytes]:
    """Yield a file's stored bytes, which can be trusted only once the iteration ends. Raises StoreError."""
    store, key = backup.entry.store, backup.entry.key(file.name)
    digest, size = hashlib.sha256(), 0
    with activity.transferring(f"download from {store.url}", file.size) as advance:
        for chunk in store.get(key):
            digest.update(chunk)
            size += len(chunk)
            if size > file.size:
                break
            yield chunk
            advance(len(chunk))
    if (size, digest.hexdigest()) != (file.size, file.sha256):
        raise Altered(
            f"{store.url}: {key} was altered: its SHA-256 does not match the manifest",
            hint="run `requorum backup list` to find another copy or another backup",
        )


def check_all(backup: StoredBackup, manifest: Manifest) -> None:
    """Read all of a backup's files. Raises Missing or Altered if one is damaged, or another StoreError."""
    for file in manifest.files:
        for _ in checked_chunks(backup, file):
            pass
