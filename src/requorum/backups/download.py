"""Read a backup's files from a store, and check them against the manifest."""

import errno
import hashlib
import os
from collections.abc import Iterator
from pathlib import Path

from requorum.backups.catalog import StoredBackup
from requorum.backups.manifest import BackupFile
from requorum.backups.stores.base import StoreError
from requorum.errors import RequorumError
from requorum.hosts import activity
from requorum.hosts.system import files

RESERVE_BYTES = 256 << 20
"""The space to leave free, because an etcd member may use the same disk."""
_HINT = "free up space on this machine, or set REQUORUM_STATE_DIR to a writable directory with enough space"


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


def download(backup: StoredBackup, file: BackupFile, target: Path) -> None:
    """Copy a file's stored bytes to the private file ``target``, which is removed on failure.

    Raises Missing or Altered if the backup is bad, another StoreError if the store fails, and RequorumError if this
    machine's disk does.
    """
    save(checked_chunks(backup, file), file.size, target)


def save(chunks: Iterator[bytes], size: int, target: Path) -> None:
    """Write up to ``size`` bytes to a private file, which is removed on failure. Raises RequorumError."""
    try:
        if (free := files.measure_free_space(target.parent)) < size + RESERVE_BYTES:
            needed = f"{(size + RESERVE_BYTES) >> 20} MiB of free space are needed, and {free >> 20} MiB are available"
            raise OSError(errno.ENOSPC, needed)
        try:
            with open(target, "wb", opener=lambda name, flags: os.open(name, flags, 0o600)) as output:
                output.writelines(chunks)
        except BaseException:
            target.unlink(missing_ok=True)
            raise
    except OSError as err:
        full = err.errno in (errno.ENOSPC, errno.EDQUOT)
        raise RequorumError(
            f"cannot write {target}: {err.strerror}", code="no-space" if full else "failed", hint=_HINT
        ) from err
