"""Decide from a store's newest backups whether another one is due."""

import datetime
from collections.abc import Sequence

from requorum.features.backups import catalog, selection
from requorum.features.backups.selection import Backup
from requorum.features.backups.stores.base import Store
from requorum.features.backups.timelines.history import read_history
from requorum.features.backups.timelines.listing import list_recent
from requorum.features.backups.timelines.ownership import seen_from
from requorum.inventory.backups import TimeOfDay, time_zone
from requorum.reports.backup_manifest import Manifest
from requorum.survey.evidence.cluster_identity import ClusterIdentity

_EPOCH = datetime.datetime(1970, 1, 1)  # noqa: DTZ001 - a wall-clock time
KEYS_SECONDS = 7 * 86400.0
"""How long a backup of a member's keys counts, unless the period is longer."""
_MAX_READS = 50


def recent(store: Store, cluster: str, hosts: ClusterIdentity | None = None) -> list[Backup]:
    """Load the last few backups of a cluster's timeline, newest first, or none after a wipe. Raises StoreError."""
    history = seen_from(read_history([list_recent(store, cluster)]), hosts)
    return [] if history.lineage.undecided else history.current(history.backups)


def covering(
    backups: Sequence[Backup], ours: Manifest, every: float, now: float, *, verified: bool, at: TimeOfDay | None = None
) -> Backup | None:
    """Return a good backup from the current period, if there is one. The store's clock must confirm its date."""
    start = period_start(now, every, at)
    for backup in backups:
        if backup.manifest.interim:  # the policy will not keep it, and no prune or heartbeat followed it
            continue
        good = backup.copies[0].verified if verified else backup.usable
        in_period = start <= backup.taken <= min(now, backup.stored) + selection.SKEW
        same = backup.manifest.cluster_id == ours.cluster_id and ours.same_cluster(backup.manifest)
        if good and in_period and same and backup.manifest.revision <= ours.revision:
            return backup
    return None


def has_keys_of(store: Store, ours: Manifest, every: float, now: float) -> bool:
    """Return whether a recent backup has the keys of the member ``ours.source``. Raises StoreError.

    A node saves only its own keys, and another node may take the backup of every period.
    """
    since = now - max(KEYS_SECONDS, every)
    entries = [entry for entry in catalog.list_entries(store, ours.cluster) if entry.complete and entry.date > since]
    for backup in map(catalog.load, entries[:_MAX_READS]):
        manifest = None if backup.problem else backup.manifest
        hosts = manifest.saved_hosts if manifest and manifest.has_secrets and manifest.same_cluster(ours) else ()
        if any(host.member == ours.source for host in hosts):
            return True
    return False


def period_start(now: float, every: float, at: TimeOfDay | None) -> float:
    """Return the Unix time at which the period that contains ``now`` began.

    With ``at``, periods follow the clocks of its time zone, so one is longer or shorter when those change.
    """
    if at is None:
        return now - now % every
    zone = time_zone(at.zone)
    wall = (datetime.datetime.fromtimestamp(now, zone).replace(tzinfo=None) - _EPOCH).total_seconds()
    last = round(wall - (wall - at.minutes * 60) % every)
    # Clocks that go back repeat an hour, in which the next period may already have begun.
    starts = (
        (_EPOCH + datetime.timedelta(seconds=last + n * every)).replace(tzinfo=zone).timestamp() for n in (1, 0, -1)
    )
    return max((moment for moment in starts if moment <= now), default=now - every)
