"""Decide from a store's newest backups whether a cluster may add one, and whether one is due."""

import contextlib
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from requorum.backups import catalog, selection
from requorum.backups.archive import layout
from requorum.backups.manifest import Manifest
from requorum.backups.selection import Backup
from requorum.backups.stores.base import Store
from requorum.errors import Refused, RequorumError
from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.system import files
from requorum.inventory.backups import TimeOfDay
from requorum.operations.backup import describe
from requorum.operations.backup.members import Member
from requorum.runtime.state import state_directory

if TYPE_CHECKING:
    from requorum.procedures.model import Plan

import datetime

from requorum.inventory.backups import time_zone

_EPOCH = datetime.datetime(1970, 1, 1)  # noqa: DTZ001 - a wall-clock time
RECENT = 5
KEYS_SECONDS = 7 * 86400.0
"""How long a backup of a member's keys counts, unless the period is longer."""
_MAX_READS = 50


def recent(store: Store, cluster: str) -> list[Backup]:
    """Load the last few backups by their own dates and by the store's, newest first. Raises StoreError."""
    return newest_of(catalog.list_entries(store, cluster))


def newest_of(listed: Sequence[catalog.Entry]) -> list[Backup]:
    """Like :func:`recent`, for a listing."""
    by_id = [entry for entry in listed if entry.complete]
    by_arrival = sorted(by_id, key=lambda entry: -entry.arrival)
    entries = {entry.id: entry for entry in (*by_id[:RECENT], *by_arrival[:RECENT])}
    return selection.newest_first(catalog.load_all(list(entries.values())))


def covering(
    backups: Sequence[Backup], ours: Manifest, every: float, now: float, *, verified: bool, at: TimeOfDay | None = None
) -> Backup | None:
    """Return a good backup from the current period, if there is one. The store's clock must confirm its date."""
    start = period_start(now, every, at)
    for backup in backups:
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


def require_own(
    store: Store, ours: Manifest, source: Member, *, running: bool = True, new_cluster: bool = False
) -> str:
    """Return the ``reset_time`` for a new backup in this store. Raises StoreError.

    Unless ``new_cluster`` is set, raises Refused if the newest backup under this name is of another cluster.
    """
    listed = store.objects(ours.cluster)
    backups = newest_of(catalog.entries_in(store, listed))
    if not backups:
        return ""
    # The order by revision would put a wiped cluster's backups first, unless the reset was recorded.
    newest, last_added = backups[0].manifest, max(backups, key=lambda backup: backup.stored)
    if last_added.time_confirmed:
        newest = last_added.manifest
    span = layout.span_after(newest, layout.spans_of(layout.pieces_in(listed)))
    if running and span and span.end.modified >= last_added.stored:  # a wiped cluster can pass an old backup quickly
        newest = replace(newest, revision=max(newest.revision, span.revision))
    if running and not _continues(ours, newest):  # another machine may have finished a backup since ours began
        ours = replace(ours, revision=describe.catch_up(source)[0])
    if _continues(ours, newest):
        went_back = ours.revision < newest.revision and ours.cluster_id != newest.cluster_id
        return ours.time if went_back and _was_restored(store, ours, newest, source) else newest.reset_time
    if new_cluster or _was_restored(store, ours, newest, source):
        return ours.time
    if ours.kubernetes_uid != newest.kubernetes_uid:
        reason = "its kube-system namespace differs"
    elif ours.same_cluster(newest):
        reason = f"that cluster reached revision {newest.revision}, but this one is only at {ours.revision}"
    else:
        reason = "its cluster ID and members differ"
    raise Refused(
        f"{store.url}: the newest backup of {ours.cluster}, {newest.id}, seems to be of another cluster: {reason}",
        code="store-other-cluster",
        hint="if two clusters share the store, give each its own `backups.name` in the inventory; if this cluster "
        "lost its data, run `requorum restore latest`; if it replaces the old one, run "
        "`requorum backup create --new-cluster` once",
    )


def _continues(ours: Manifest, earlier: Manifest) -> bool:
    """Compare identities. A wiped cluster gets the same IDs again, so without Kubernetes only its revision tells."""
    return ours.same_cluster(earlier) and (bool(ours.kubernetes_uid) or ours.revision >= earlier.revision)


def _was_restored(store: Store, ours: Manifest, newest: Manifest, source: Member) -> bool:
    """Return whether a run built the live cluster from the disks or a backup of the cluster in ``newest``.

    The same holds in reverse if a rollback has brought back the cluster that a run replaced.
    """
    from requorum.run.state.own_restores import built_cluster_id  # slow to import, and rarely needed

    for plan in _plans(source):
        built = built_cluster_id(plan)
        if plan.source and plan.cluster_id == source.cluster_id != built and f"{built:x}" == newest.cluster_id:
            return True
        if not plan.source or built != source.cluster_id or ours.cluster_id == newest.cluster_id:
            continue
        if f"{plan.cluster_id:x}" == newest.cluster_id:
            return True
        used = [entry for entry in catalog.list_entries(store, ours.cluster) if entry.id in plan.source.db]
        if any(backup.manifest and backup.manifest.same_cluster(newest) for backup in catalog.load_all(used)):
            return True
    return False


def _plans(source: Member) -> Iterator["Plan"]:
    """Yield the plans that are stored on this machine and on the source's host."""
    from requorum.evidence import codec  # these are slow to import, and rarely needed
    from requorum.procedures.model import Plan

    data_dir = source.client.config.data_dir.rstrip("/")
    places: list[tuple[Connection, Path]] = [
        (LocalConnection(), state_directory() / name) for name in ("runs", "records")
    ]
    places += [(source.client.host, Path(f"{data_dir}{separator}.requorum")) for separator in ("", "/")]
    for host, directory in places:
        with contextlib.suppress(RequorumError, OSError):
            for run in host.call(files.list_dir, directory):
                with contextlib.suppress(RequorumError, OSError):
                    yield codec.decode(host.call(files.read_file, directory / run / "plan.json"), Plan)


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
