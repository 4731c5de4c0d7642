"""Record when a private key last opened a stored backup, for each set of recipients.

The record is ``CLUSTER/keys/HASH.json``. It is outside the backups, so that it outlasts the one that was opened.
"""

import contextlib
import hashlib
import time
from collections.abc import Sequence
from dataclasses import dataclass

import msgspec

from requorum import decoding
from requorum.backups import manifest
from requorum.backups.catalog import Entry, StoredBackup
from requorum.backups.manifest import format_time, timestamp
from requorum.backups.stores.base import Archived, Denied, Missing, take


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyProof:
    """At ``time``, the private key of one of ``recipients`` opened the backup ``backup``."""

    schema: str = "requorum/BackupKeyProof/v1"
    time: str
    backup: str
    recipients: tuple[str, ...]


def record(entry: Entry, recipients: Sequence[str]) -> None:
    """Record that a backup has just been decrypted. Raises StoreError."""
    proof = KeyProof(time=format_time(time.time()), backup=entry.id, recipients=canonical(recipients))
    entry.store.put(_key(entry, recipients), [msgspec.json.format(msgspec.json.encode(proof)) + b"\n"])


def last_opened(backup: StoredBackup) -> str:
    """Return when a key for this backup's recipients was last proven in its store, or "" if never. Raises StoreError."""
    assert backup.manifest
    entry, recipients = backup.entry, backup.manifest.recipients
    restores = (check for check in backup.verifications if (check.method, check.subject) == ("restore", "store"))
    times = [timestamp(check.time) for check in restores if check.passed]
    with contextlib.suppress(Missing, Denied, Archived, ValueError, *decoding.ERRORS):
        proof = decoding.from_json(take(entry.store.get(_key(entry, recipients)), manifest.MAX_RECORD_BYTES), KeyProof)
        if proof.recipients == canonical(recipients):
            times.append(timestamp(proof.time))
    return format_time(max(times)) if times else ""


def canonical(recipients: Sequence[str]) -> tuple[str, ...]:
    """Return the public keys in order, without the comments of ssh keys."""
    return tuple(sorted({" ".join(recipient.split()[:2]) for recipient in recipients}))


def _key(entry: Entry, recipients: Sequence[str]) -> str:
    digest = hashlib.sha256("\n".join(canonical(recipients)).encode()).hexdigest()
    return f"{entry.cluster}/keys/{digest[:32]}.json"
