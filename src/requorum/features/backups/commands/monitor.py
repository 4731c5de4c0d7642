"""Read the stores for ``requorum check``, within a time limit."""

import contextlib
import os
import time
from dataclasses import replace

from requorum.base.errors import RequorumError, UsageError
from requorum.features.backups import freshness
from requorum.features.backups.archive import shipments
from requorum.features.backups.commands import admission, own_runs, ownership, targets
from requorum.features.backups.commands.members import Member
from requorum.features.backups.reading.stores import WAIT_VARIABLE, wait_seconds
from requorum.features.backups.stores import signed
from requorum.features.backups.stores.opening import open_stores
from requorum.features.backups.timelines import continuity
from requorum.features.backups.timelines.history import read_history
from requorum.features.backups.timelines.listing import Listing, list_recent
from requorum.features.backups.timelines.ownership import seen_from
from requorum.hosts import activity
from requorum.hosts.parallel import call_with_timeout, parallel_map
from requorum.hosts.system.files import free_for_root
from requorum.inventory.backups import BackupSettings, StoreSettings
from requorum.operations.health import backup_age
from requorum.operations.hosts import ClusterAccess
from requorum.reports.backup_freshness import BackupFreshness, StoreFreshness
from requorum.reports.backup_manifest import Manifest
from requorum.survey.evidence.model import Survey

STORE_SECONDS = 6.0
_MIN_FREE_BYTES = 1 << 16


def read_stores(access: ClusterAccess, survey: Survey) -> BackupFreshness | None:
    """Return the cluster's newest backups, or None if none are configured and the default store has none."""
    inventory, settings = access.inventory, access.inventory.backups
    report = BackupFreshness(
        configured=bool(settings.stores or settings.every or settings.archive or settings.signing or settings.problem),
        max_archive_lag_seconds=backup_age.max_lag(settings.archive.every) if settings.archive else 0.0,
        max_age_seconds=backup_age.max_age(settings.every),
        recipients=shipments.recipient_names(settings.recipients),
        problem=settings.problem or _encryption_problem(settings),
    )
    if report.problem:
        return report
    wanted = targets.store_settings(inventory)
    if not report.configured and not os.path.isdir(os.path.join(wanted[0].url, inventory.backup_name)):
        return None
    owner = ownership.owner_in(access, survey)
    stores = parallel_map(lambda store: _read_store(access, store, owner), wanted, abandon=True)
    verified = [store.verified for store in stores if store.verified]
    return replace(report, stores=tuple(stores), verified=max(verified, key=lambda backup: backup.time, default=None))


def _encryption_problem(settings: BackupSettings) -> str:
    try:
        if settings.recipients or settings.include_secrets:
            from requorum.features.backups import packing  # slow to import

            packing.require_encryptable(settings.recipients, secrets=settings.include_secrets)
    except UsageError as err:
        return err.with_advice.text
    return ""


def _read_store(access: ClusterAccess, settings: StoreSettings, owner: ownership.Owner) -> StoreFreshness:
    seconds, name = max(STORE_SECONDS, wait_seconds()), access.inventory.backup_name
    serving, rolled_back = owner.serving, own_runs.rolled_back()

    def scan() -> tuple[StoreFreshness, Listing, tuple[int, str] | None]:
        with open_stores([settings], access.connections, quick=seconds == STORE_SECONDS) as (store,):
            listing = list_recent(store, name)
            whole = read_history([listing], rolled_back)
            history, choice = seen_from(whole, owner.identity), ownership.choice_for(whole, owner)
            archived = continuity.last_request(store, history, f"{serving.cluster_id:x}") if serving else None
            elsewhere = {backup.id for backup in whole.backups if not history.backup(backup.id)}

            def is_ours(manifest: Manifest) -> bool:
                return manifest.id not in elsewhere and owner.continues(manifest)

            found = freshness.scan(store, name, listing, history, is_ours, time.time())
            if choice.undecided or (choice.latest and choice.latest.id in elsewhere):
                found = replace(found, latest=choice.latest.id if choice.latest else "")
            return found, listing, archived

    try:
        with activity.waiting(settings.url, lambda: "list the backups"):
            found, listing, archived = call_with_timeout(scan, seconds)  # a hung mount has no timeout of its own
        if serving and listing.loaded:
            found = _with_refusal(found, name, serving, listing, archived)
    except TimeoutError:
        found = StoreFreshness(
            store=settings.url, error=f"timed out after {seconds:.0f} s (if it is only slow, set {WAIT_VARIABLE}=60)"
        )
    except RequorumError as err:
        found = StoreFreshness(store=settings.url, error=err.message.removeprefix(f"{settings.url}: "))
    found = replace(found, refusal=found.refusal or _obstacle_to_writing(settings, found))
    shared_url = sum(other.url == settings.url for other in access.inventory.backups.stores) > 1
    return replace(found, store=f"{settings.url} at {settings.endpoint}") if shared_url and settings.endpoint else found


def _obstacle_to_writing(settings: StoreSettings, found: StoreFreshness) -> str:
    """Return why a backup could not be signed or stored, as far as that shows without a write.

    A machine that names no signing key, or may not write to the directory, may merely not be the one that takes backups.
    """
    try:
        if settings.signing and settings.signing.key:
            signed.load_key(settings.signing)
    except UsageError as err:
        return err.message
    if found.error or not (os.path.isabs(settings.url) and os.path.isdir(settings.url)):
        return ""
    disk = os.statvfs(settings.url)
    if disk.f_flag & os.ST_RDONLY:
        return "its file system is mounted read-only"
    return "its file system is full" if disk.f_blocks and free_for_root(disk) < _MIN_FREE_BYTES else ""


def _with_refusal(
    found: StoreFreshness, name: str, serving: Member, listing: Listing, archived: tuple[int, str] | None
) -> StoreFreshness:
    """Judge the cluster as a backup would, without recording anything.

    It has diverged if it once had a place in the store. A drill, or another cluster with the name, has lost nothing.
    """
    with contextlib.suppress(RequorumError, OSError):  # the check reports a member that stops responding
        live = admission.observe_now(name, serving)
        history = admission.own_history(listing, live)
        if not (reason := continuity.divergence(history, live, archived)):
            return found
        was_here = any(live.state.shares_addresses(backup.manifest) for backup in history.backups)
        if was_here and not continuity.is_unaccepted_drill(history, live):
            found = replace(found, moved_to=continuity.moved_to(history, live))
            return freshness.with_divergence(found, history, reason, time.time())
        return replace(found, refusal=reason)
    return found
