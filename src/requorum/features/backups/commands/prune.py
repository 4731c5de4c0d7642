"""Delete the backups that a retention policy does not keep.

There is no lock. A prune deletes only backups that it has read, and only while the backup that it relies on exists.
"""

import time
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace

from requorum.base.errors import Refused, StoppedMidway, Unreachable, UsageError
from requorum.base.messages import unsigned
from requorum.base.messages.phrases import format_count
from requorum.base.messages.reasons import Reason, with_warnings
from requorum.base.messages.warning_codes import WarningCode
from requorum.base.shell import shellwords
from requorum.features.backups import failed_uploads, prune_checks, prune_plan, unfinished
from requorum.features.backups.archive import layout, upkeep
from requorum.features.backups.catalog import StoredBackup
from requorum.features.backups.commands import hidden_data, own_runs
from requorum.features.backups.commands.targets import Target, require_valid_settings
from requorum.features.backups.prune_plan import PrunePlan, Request
from requorum.features.backups.retention import KEY_LOSS_FACTOR
from requorum.features.backups.selection import Backup
from requorum.features.backups.stores.base import Denied, Store, StoreError
from requorum.features.backups.timelines.history import read_history
from requorum.features.backups.timelines.listing import list_each, list_whole
from requorum.hosts.parallel import parallel_map
from requorum.inventory.backups import Retention, scheme_of
from requorum.operations.hosts import ClusterAccess
from requorum.reports.backup_manifest import Manifest
from requorum.reports.backup_prune import BackupPrune, PrunedBackup, PrunedStore, PruneReason
from requorum.survey.evidence.cluster_identity import ClusterIdentity
from requorum.survey.evidence.model import known

__all__ = ["prune", "prune_store"]

_WARNINGS: dict[PruneReason, WarningCode] = {
    "future": "backup-in-future",
    "unreadable": "backup-copy-damaged",
    "unsigned": "objects-unsigned",
}
_REMARKS: dict[PruneReason, str] = {
    "future": "dated in the future; check the clocks of this machine and of the machine that takes backups",
    "unreadable": "with a manifest or a check that cannot be read",
    "unsigned": f"without a valid signature; {unsigned.ADVICE}",
    "other-cluster": "of another cluster with the same name",
    "before-reset": "from before the cluster was wiped or restored, or a clock was wrong",
    "before-gap": "from before a gap that is longer than the time to keep backups, in case a clock jumped",
    "more-keys": f"with over {KEY_LOSS_FACTOR} times the keys of a newer one",
    "host-files": "with the last copy of a host's configuration or keys",
    "archive": "that the WAL archive is replayed onto",
}


def prune(
    targets: Sequence[Target],
    keep: Retention | None = None,
    *,
    cluster_of: str = "",
    ignore_failed_upload: bool = False,
    dry_run: bool = False,
    keep_archive: float = 0.0,
) -> Iterator[BackupPrune]:
    """Prune each store on its own, and yield a report for each cluster. ``keep`` defaults to the inventory's policy.

    ``cluster_of`` names a backup of the cluster to prune. Without it, the inventory's hosts identify the cluster.
    ``keep_archive`` replaces the inventory's ``archive.keep``, in seconds.
    Before anything is deleted, raises UsageError if there is no policy, Unreachable if the hosts cannot be read, or
    Refused if a member's data is hidden.
    """
    requests = [_requests(target, keep, cluster_of, ignore_failed_upload, keep_archive) for target in targets]
    for target, by_store in zip(targets, requests, strict=True):
        stores = tuple(  # in turn, so that Ctrl-C stops it
            _prune(store, request, dry_run)
            if request
            else PrunedStore(store=store.url, state="skipped", notes=(f"{store.url} keeps every backup",))
            for store, request in zip(target.stores, by_store, strict=True)
        )
        yield BackupPrune(cluster=target.cluster, dry_run=dry_run, stores=stores)


def prune_store(
    store: Store,
    cluster: str,
    keep: Retention | None,
    *,
    ours: Manifest | None = None,
    dry_run: bool = False,
    keep_archive: float = 0.0,
) -> PrunedStore:
    """Prune one store. A refusal or a store's failure is reported in the result, and is not raised.

    ``ours`` is the backup that was just uploaded. Without it, all backups named ``cluster`` must be of one cluster.
    """
    if keep is None or keep == Retention():
        return PrunedStore(store=store.url)
    is_ours = ours.same_cluster if ours else lambda _: True
    request = Request(cluster=cluster, keep=keep, is_ours=is_ours, keep_archive=keep_archive)
    return _prune(store, replace(request, hosts=ours.identity, uploaded=ours.id) if ours else request, dry_run)


def _requests(
    target: Target, keep: Retention | None, cluster_of: str, ignore_failed: bool, keep_archive: float
) -> list[Request | None]:
    """Return what to prune in each store, or None for a store without a policy."""
    policies, hosts = _policies(target, keep), _identify(target, cluster_of)
    request = Request(
        cluster=target.cluster,
        keep=Retention(),
        is_ours=lambda manifest: hosts is None or bool(hosts.same_cluster(manifest.identity)),
        hosts=hosts,
        failed_store=next((s.url for s in target.stores if failed_uploads.is_outstanding(s, target.cluster)), ""),
        ignore_failed_upload=ignore_failed,
        keep_archive=keep_archive or (target.access.inventory.backups.keep_archive if target.access else 0.0),
    )
    return [replace(request, keep=policy) if policy else None for policy in policies]


def _policies(target: Target, keep: Retention | None) -> list[Retention | None]:
    policies = [None if keep == Retention() else keep for _ in target.stores]
    if keep is None and target.access:
        settings = target.access.inventory.backups
        require_valid_settings(settings)
        policies = [*map(settings.keep_in, target.settings)] or [settings.keep for _ in target.stores]
    elif len(target.stores) > 1 and (own := [store.url for store in target.settings if store.keep]):
        raise UsageError(
            f"{own[0]} has its own retention policy, which a `--keep` option would replace",
            changed="nothing was deleted",
            hint="name one store with `--store URL`",
        )
    keeps_all = keep is None and target.settings and all(store.keep for store in target.settings)
    if not (any(policies) or keeps_all):
        raise UsageError(
            "there is no retention policy",
            changed="nothing was deleted",
            hint="use an option such as `--keep-daily 7`, or set `keep` under `backups` in the inventory",
        )
    return policies


def _identify(target: Target, cluster_of: str) -> ClusterIdentity | None:
    """Return the cluster to prune, or None if any backup may be of it."""
    if cluster_of:
        listings, failures = list_each(target.stores, target.cluster)
        history = read_history(listings.values(), own_runs.rolled_back())
        if failures and not history.copies:
            raise failures[0]
        named = history.resolve(cluster_of)[0]
        if named.manifest is None:
            raise UsageError(f"{named.entry.id}: {named.problem}", hint=prune_plan.CLUSTER_HINT)
        return named.manifest.identity
    if target.access is None:
        return None
    ids, urls = _read_identity(target.access)
    return ClusterIdentity(cluster_ids=frozenset(ids), peer_urls=frozenset(urls))


def _read_identity(access: ClusterAccess) -> tuple[set[int], set[str]]:
    """Return the cluster IDs and peer URLs on the hosts. etcd need not be running. Raises Refused if data is hidden."""
    from requorum.survey.member.reading import survey_member  # slow to import
    from requorum.verdict.checks.hidden_data import CHECK, hiding_mount, missing_mounts

    members = parallel_map(
        lambda host: survey_member(host, access.connections[host.name], None, in_full=False),
        [host for host in access.inventory.hosts if "etcd" in host.roles],
    )
    if CHECK not in access.where.ignored_checks:
        for member in members:  # if a member's data is hidden, the backups may be all that is left
            if found := next(iter(missing_mounts(member)), hiding_mount(member)):
                raise hidden_data.refusal(member.name, found, changed="nothing was deleted")
    ids = {member.known_log.cluster_id for member in members if member.known_log} - {0}
    urls = {url for member in members if (config := known(member.config)) for url in config.peer_urls}
    if not ids and not urls:
        raise Unreachable(
            "cannot tell which backups are this cluster's, because no member's configuration can be read",
            changed="nothing was deleted",
            hint=prune_plan.CLUSTER_HINT,
        )
    return ids, urls


def _prune(store: Store, request: Request, dry_run: bool) -> PrunedStore:
    try:
        listing = list_whole(store, request.cluster)
        history = read_history([listing], own_runs.rolled_back())
        diverged = layout.diverged_series(store, listing.objects)
        plan = prune_plan.plan_for(history, request, time.time(), diverged)
        if (plan.due or plan.archive.due) and plan.anchor:
            prune_checks.require_intact(plan.anchor, record=not dry_run)
    except Refused as err:
        return PrunedStore(store=store.url, state="refused", problem=f"{store.url}: {err.message}", hint=err.advice)
    except StoreError as err:
        return PrunedStore(store=store.url, state="failed", problem=err.message, hint=err.advice)
    result = _describe(store, history.copies, plan)
    if dry_run or not plan.anchor:
        return result
    result = _delete_due(plan.due, plan.anchor, result)
    if result.state != "done" or any(backup.reasons == ("changed",) for backup in result.backups):
        return replace(result, archive_objects=0, archive_size=0, hint=result.advice)
    try:
        upkeep.expire(store, plan.archive, diverged)
    except StoreError as err:
        return replace(result, state="failed", problem=err.message, hint=err.advice, archive_objects=0, archive_size=0)
    return result


def _describe(store: Store, copies: Sequence[StoredBackup], plan: PrunePlan) -> PrunedStore:
    sizes = {copy.entry.id: copy.entry.size for copy in copies}
    due = {copy.entry.id for copy in plan.due}
    counts = Counter(reasons[0] for reasons in plan.reasons.values() if len(reasons) == 1)
    remarks = {
        reason: f"{store.url}: keeping {format_count(counts[reason], 'backup')} {text}"
        for reason, text in _REMARKS.items()
        if counts[reason]
    }
    warnings = [Reason(code=code, subject=store.url, text=remarks[r]) for r, code in _WARNINGS.items() if r in remarks]
    notes = tuple(text for reason, text in remarks.items() if reason not in _WARNINGS)
    notes += tuple(
        f"{store.url}: keeping {copy.entry.id} for the unfinished run {run}; if that run was abandoned, run "
        f"`{shellwords.requorum('backup', 'unpin', copy.entry.id)}`"
        for copy in copies
        for run in copy.entry.held_by
    )
    backups = tuple(
        PrunedBackup(id=name, action="remove" if name in due else "keep", reasons=reasons, size=sizes[name])
        for name, reasons in plan.reasons.items()
    )
    expired = plan.archive.due if plan.anchor else ()
    result = PrunedStore(
        store=store.url,
        backups=backups,
        notes=notes,
        archive_objects=len(expired),
        archive_size=sum(piece.size for piece in expired),
    )
    return with_warnings(result, warnings)


def _delete_due(due: Sequence[StoredBackup], anchor: Backup, result: PrunedStore) -> PrunedStore:
    rows, hidden = {row.id: row for row in result.backups}, False
    try:
        for copy in due:
            entry = copy.entry
            if not prune_checks.still_due(copy, anchor.copies[0]):
                rows[entry.id] = replace(rows[entry.id], action="keep", reasons=("changed",))
                continue
            for only_hidden in unfinished.delete_files(copy):
                hidden |= only_hidden
                rows[entry.id] = replace(rows[entry.id], action="removed")
    except StoreError as err:
        hint = "prune with credentials that may delete from this store" if isinstance(err, Denied) else err.advice
        result = replace(result, state="failed", problem=err.message, hint=hint)
    except KeyboardInterrupt as err:
        raise StoppedMidway(
            f"{result.store}: pruning was interrupted",
            changed="some expired backups may have been deleted",
            hint="repeat the command to continue",
        ) from err
    result = replace(result, backups=tuple(rows.values()), hidden_versions=hidden, hint=result.advice)
    if hidden:
        note = unfinished.ONLY_HIDDEN
    elif result.removed and scheme_of(result.store):
        note = "if the bucket has versioning or object lock, it may keep the deleted data as hidden versions"
    else:
        return result
    return replace(result, notes=(*result.notes, f"{result.store}: {note}"), hint=result.advice)
