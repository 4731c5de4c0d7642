"""Find a cluster's newest verified backup in a store, and when a private key last opened a backup there.

As few records as possible are read.
"""

import contextlib
import hashlib
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

import msgspec

from requorum.base.messages import unsigned
from requorum.base.serialization import decoding
from requorum.base.serialization.times import format_time, timestamp
from requorum.features.backups import catalog, empty_stores, selection
from requorum.features.backups.archive import resuming
from requorum.features.backups.archive.layout import Span
from requorum.features.backups.catalog import Entry, StoredBackup
from requorum.features.backups.selection import SKEW, Backup
from requorum.features.backups.stores.base import Archived, Denied, Missing, Store, take
from requorum.features.backups.timelines.history import History
from requorum.features.backups.timelines.listing import Listing
from requorum.reports import backup_manifest as manifest
from requorum.reports.backup_freshness import DatedBackup, RestoreWork, StoreFreshness
from requorum.reports.backup_manifest import Manifest
from requorum.survey.evidence.backup_ids import id_time

MAX_MANIFESTS = 25


def scan(
    store: Store, cluster: str, listing: Listing, history: History, is_ours: Callable[[Manifest], bool], now: float
) -> StoreFreshness:
    """Read backups, newest first, up to the first verified one. Raises StoreError."""
    complete = listing.complete
    latest = next((backup for backup in history.backups if backup.usable and is_ours(backup.manifest)), None)
    archived_at = _archived_at(history, latest) if latest else 0.0
    past = [entry for entry in listing.trusted if id_time(entry.id) <= now + SKEW]
    recorded = latest.id if latest and latest.manifest.timeline else ""
    newest = verified = None
    failed, foreign, reads, key_opened_at = [], 0, 0, ""
    for entry in sorted(past, key=lambda entry: (entry.id == recorded, entry.date, entry.arrival), reverse=True):
        if verified or reads == MAX_MANIFESTS:
            break
        if newest and not any(map(catalog.is_verification, entry.objects)):
            continue
        backup, reads = listing.loaded.get(entry.id) or catalog.load(entry), reads + 1
        if any(map(history.is_given_up, selection.group([backup]))):
            continue
        if backup.manifest and not is_ours(backup.manifest):
            foreign += 1
        elif not backup.problem:
            dated = _dated(backup, now)
            if dated.recipients and not newest:
                key_opened_at = last_opened(backup)
            newest, verified = newest or dated, dated if backup.verified else None
        elif backup.entry.complete:  # otherwise it was pruned after the listing
            failed.append((entry.id, backup.problem))
    return StoreFreshness(
        store=store.url,
        on_cluster_host=store.on_cluster_host,
        newest=newest,
        verified=verified,
        failed=dict(failed),
        foreign=foreign,
        future=len(listing.trusted) - len(past),
        interim_seconds=_interim_seconds(past, listing, now) if latest and latest.manifest.interim else 0,
        unsigned=unsigned.directories(history.unsigned),
        key_opened_at=key_opened_at,
        archived_at=format_time(archived_at) if archived_at else "",
        archive_lag_seconds=max(int(now - archived_at), 0) if archived_at else None,
        archive_recipients=_archive_recipients(store, history.span_after(latest) if latest else None),
        latest=next((backup.id for backup in (latest, history.latest) if backup), ""),
        work=_work(history, latest) if latest else None,
        gone="".join(reason.text for reason in empty_stores.observe(store, cluster, [entry.id for entry in complete])),
    )


def with_divergence(found: StoreFreshness, history: History, reason: str, now: float) -> StoreFreshness:
    """Name the state that a restore brings back. An early backup can look like one of the wiped cluster."""
    latest = history.latest
    if latest is None or latest.id == found.latest:
        return replace(found, diverged=reason)
    archived_at = _archived_at(history, latest)
    return replace(
        found,
        diverged=reason,
        latest=latest.id,
        work=_work(history, latest),
        newest=_dated(latest.copies[0], now),
        verified=next((_dated(it.copies[0], now) for it in history.backups if it.copies[0].verified), None),
        archived_at=format_time(archived_at) if archived_at else "",
        archive_lag_seconds=max(int(now - archived_at), 0) if archived_at else None,
    )


def _interim_seconds(entries: Sequence[catalog.Entry], listing: Listing, now: float) -> int:
    since = now
    for entry in sorted(entries, key=lambda entry: entry.date, reverse=True)[:MAX_MANIFESTS]:
        manifest, since = (listing.loaded.get(entry.id) or catalog.load(entry)).manifest, entry.date
        if manifest and not manifest.interim:
            break
    return max(int(now - since), 0)


def _work(history: History, latest: Backup) -> RestoreWork:
    span, test = history.span_after(latest), latest.copies[0].verified
    return RestoreWork(
        backup=latest.id,
        db_bytes=latest.manifest.snapshot.plain_size,
        entries=span.last - latest.manifest.index if span else 0,
        test_restore_seconds=test.seconds if test else None,
    )


def _archived_at(history: History, latest: Backup) -> float:
    """Return a time that a restore of ``latest`` reaches, or 0 if there is no archive.

    It is never after the last shipment, so that a new backup cannot hide that the archive has stalled.
    """
    if span := history.span_after(latest):
        return span.until
    return min(latest.date, max((span.until for span in history.spans), default=0.0))


def _archive_recipients(store: Store, span: Span | None) -> tuple[str, ...]:
    with contextlib.suppress(resuming.NeedsBase, Denied):
        return resuming.last_header(store, span).recipients if span else ()
    return ()


def _dated(backup: StoredBackup, now: float) -> DatedBackup:
    assert backup.manifest is not None
    date, restore = backup.entry.date, backup.verified
    return DatedBackup(
        id=backup.entry.id,
        time=format_time(date),
        age_seconds=max(int(now - date), 0),
        revision=backup.manifest.revision,
        restored_at=restore.time if restore else "",
        restore_seconds=restore.seconds if restore else None,
        recipients=_canonical_recipients(backup.manifest.recipients),
    )


@dataclass(frozen=True, slots=True, kw_only=True)
class KeyProof:
    """At ``time``, the private key of one of ``recipients`` opened the backup ``backup``."""

    schema: str = "requorum/BackupKeyProof/v1"
    time: str
    backup: str
    recipients: tuple[str, ...]


def record_key_proof(entry: Entry, recipients: Sequence[str]) -> None:
    """Record that a backup has just been decrypted. Raises StoreError.

    The record is ``CLUSTER/keys/HASH.json``. It is outside the backups, so that it outlasts the one that was opened.
    """
    proof = KeyProof(time=format_time(time.time()), backup=entry.id, recipients=_canonical_recipients(recipients))
    entry.store.put(_key(entry, recipients), [msgspec.json.format(msgspec.json.encode(proof)) + b"\n"])


def last_opened(backup: StoredBackup) -> str:
    """Return when a key for this backup's recipients was last proven in its store, or "" if never. Raises StoreError."""
    assert backup.manifest
    entry, recipients = backup.entry, backup.manifest.recipients
    restores = (check for check in backup.verifications if (check.method, check.subject) == ("restore", "store"))
    times = [timestamp(check.time) for check in restores if check.passed]
    with contextlib.suppress(Missing, Denied, Archived, ValueError, *decoding.ERRORS):
        proof = decoding.from_json(take(entry.store.get(_key(entry, recipients)), manifest.MAX_RECORD_BYTES), KeyProof)
        if proof.recipients == _canonical_recipients(recipients):
            times.append(timestamp(proof.time))
    return format_time(max(times)) if times else ""


def _canonical_recipients(recipients: Sequence[str]) -> tuple[str, ...]:
    """Return the public keys in order, without the comments of ssh keys."""
    return tuple(sorted({" ".join(recipient.split()[:2]) for recipient in recipients}))


def _key(entry: Entry, recipients: Sequence[str]) -> str:
    digest = hashlib.sha256("\n".join(_canonical_recipients(recipients)).encode()).hexdigest()
    return f"{entry.cluster}/keys/{digest[:32]}.json"
