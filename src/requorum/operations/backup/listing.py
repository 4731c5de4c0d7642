"""List and describe backups. Only their records are read."""

import os
import time
from collections.abc import Sequence
from dataclasses import dataclass, replace

from requorum.backups import catalog, empty_stores, selection, unfinished
from requorum.backups.archive import layout
from requorum.backups.archive.layout import Piece
from requorum.backups.catalog import StoredBackup
from requorum.backups.manifest import timestamp
from requorum.backups.selection import LATEST
from requorum.backups.stores.base import Denied, Store, StoreError
from requorum.backups.stores.opening import open_stores
from requorum.errors import NoSource, RequorumError, UsageError
from requorum.hosts.parallel import parallel_map
from requorum.messages.phrases import format_count
from requorum.messages.reasons import Reason, add_warnings, texts, with_warnings
from requorum.operations import recovery_stores
from requorum.operations.backup import ownership
from requorum.operations.backup.archive import coverage
from requorum.operations.backup.targets import Target
from requorum.reports.backup_list import BackupCopy, BackupList, BackupShow, ListedBackup, ListedStore, State
from requorum.shell.shellwords import quote

__all__ = ["list_backups", "show_backup", "show_in_any"]


@dataclass(frozen=True, slots=True)
class _Reading:
    store: ListedStore
    copies: Sequence[StoredBackup] = ()
    error: StoreError | None = None
    gone: Sequence[Reason] = ()


def list_backups(target: Target) -> BackupList:
    """List a cluster's backups. Raises StoreError if no store can be read."""
    copies, stores, warnings = _read_stores(target, LATEST)
    ordered = selection.newest_first(copies)
    marked = ownership.relations([backup.manifest for backup in ordered], _owner(target, ordered))
    ours = [backup for backup in ordered if marked.get(backup.id) != "other-cluster"]
    backups = [replace(_describe(backup.copies), relation=marked.get(backup.id, "")) for backup in ordered]
    bare: dict[str, list[StoredBackup]] = {}
    for copy in (copy for copy in copies if copy.manifest is None):
        bare.setdefault(copy.entry.id, []).append(copy)
    backups += [_describe(sorted(group, key=lambda copy: not copy.entry.complete)) for group in bare.values()]
    warnings += [*_doubts(ours), *_backup_warnings(backups)]
    if ordered and ordered[0] not in ours:
        text = f"the newest backup named {target.cluster}, {ordered[0].id}, is of another cluster than the one on these hosts"
        warnings.append(Reason(code="backup-other-cluster", subject=ordered[0].id, text=text))
    latest = next((backup.id for backup in ours if backup.usable), "")
    notes = [*_left_in_default(target)]
    for store, listed in zip(target.stores, stores, strict=True):
        if not (listed.problem or listed.parent or any(copy.entry.store is store for copy in copies)):
            notes.append(empty_stores.suggest_other(store, target.cluster, [other.store for other in stores]))
    archive = coverage.describe(_archived(target, stores), ordered)
    for gap in archive.gaps if archive else ():
        if gap.ongoing:
            text = f"the WAL archive cannot restore times after {gap.since}: {gap.cause}; run `requorum backup create`"
            warnings.append(Reason(code="wal-archive-gap", text=text))
    report = BackupList(
        cluster=target.cluster,
        latest=latest,
        backups=tuple(backups),
        stores=stores,
        notes=tuple(filter(None, notes)),
        archive=archive,
    )
    return with_warnings(report, warnings)


def _archived(target: Target, listed: Sequence[ListedStore]) -> dict[Store, list[Piece]]:
    readable = [store for store, read in zip(target.stores, listed, strict=True) if target.cluster and not read.problem]
    directory = f"{target.cluster}/{layout.DIRECTORY}"
    return dict(
        zip(readable, parallel_map(lambda store: layout.pieces_in(store.objects(directory)), readable), strict=True)
    )


def show_backup(target: Target, name: str = LATEST) -> BackupShow:
    """Describe the backup that ``name`` selects. Raises UsageError or NoSource if there is none, or StoreError."""
    copies, stores, warnings = _read_stores(target, name)
    copies, warnings = _select(target, copies, warnings, name)
    backup = _describe(copies)
    warnings += _backup_warnings([backup])
    if backup.state == "incomplete":
        text = f"{backup.id} is incomplete: it has no manifest, and can be restored only if its snapshot was stored"
        warnings.append(Reason(code="backup-incomplete", subject=backup.id, text=text))
    return with_warnings(BackupShow(cluster=target.cluster, backup=backup, stores=stores), warnings)


def show_in_any(targets: Sequence[Target], name: str) -> list[BackupShow]:
    """Describe the backup ``name`` of each cluster that has one. Raises the first error if none has."""
    reports: list[BackupShow] = []
    misses: list[RequorumError] = []
    for target in targets:
        try:
            reports.append(show_backup(target, name))
        except (NoSource, UsageError, StoreError) as err:
            misses.append(err)
    if not reports:
        raise misses[0]
    if name == LATEST:  # every cluster should have one
        reports[-1] = add_warnings(reports[-1], *(Reason(code="backup-not-found", text=err.message) for err in misses))
    return reports


def find_copies(target: Target, name: str | None) -> tuple[list[StoredBackup], list[Reason]]:
    """Return the copies of the backup that ``name`` selects, best first, or of all of the cluster's if it is None.

    Also return warnings about the stores and the choice. Raises UsageError or NoSource if there is none, or StoreError.
    """
    copies, _, warnings = _read_stores(target, name or LATEST)
    return _select(target, copies, warnings, name)


def _select(
    target: Target, copies: list[StoredBackup], warnings: list[Reason], name: str | None
) -> tuple[list[StoredBackup], list[Reason]]:
    if name in (LATEST, None) and (owner := _owner(target, copies)):
        copies = [copy for copy in copies if not (copy.manifest and owner.rejects(copy.manifest))]
    try:
        selected = selection.resolve(copies, LATEST if name is None else name)
    except (NoSource, UsageError) as err:
        message = "; ".join(filter(None, [f"{target.cluster}: {err.message}".removeprefix(": "), *texts(warnings)]))
        raise (StoreError if warnings else type(err))(message, hint=err.hint) from err
    if name == LATEST:
        warnings += _doubts(selection.newest_first(copies))
    return (copies if name is None else [*selected]), warnings


def _owner(target: Target, backups: Sequence[object]) -> ownership.Owner | None:
    return ownership.find_owner(target.access) if backups else None


def _read_stores(target: Target, name: str) -> tuple[list[StoredBackup], tuple[ListedStore, ...], list[Reason]]:
    """Return the copies that ``name`` may select, the stores, and the warnings about those."""
    readings = parallel_map(lambda store: _read_store(store, target.cluster, name), target.stores)
    errors = [reading.error for reading in readings if reading.error]
    if len(errors) == len(readings):
        raise StoreError("; ".join(err.message for err in errors), hint=errors[0].hint)
    stores = tuple(reading.store for reading in readings)
    warnings = [*_store_warnings(stores), *(warning for reading in readings for warning in reading.gone)]
    return [copy for reading in readings for copy in reading.copies], stores, warnings


def _read_store(store: Store, cluster: str, name: str) -> _Reading:
    try:
        try:
            entries = catalog.list_entries(store)
            parent = "" if entries else catalog.enclosing_store(store)
        except Denied:  # the credentials may be limited to this cluster
            entries, parent = catalog.list_entries(store, cluster), ""
        ours = [entry for entry in entries if entry.cluster == cluster and unfinished.own_files(entry)]
        copies = catalog.load_all([entry for entry in ours if name == LATEST or selection.matches(entry.id, name)])
    except StoreError as err:
        return _Reading(ListedStore(store=store.url, problem=err.message), error=err)
    others = sorted({entry.cluster for entry in entries if entry.complete} - {cluster})
    gone = empty_stores.observe(store, cluster, [entry.id for entry in ours if entry.complete])
    return _Reading(ListedStore(store=store.url, other_clusters=tuple(others), parent=parent), copies, gone=gone)


def _describe(copies: Sequence[StoredBackup]) -> ListedBackup:
    restores = [copy.verified for copy in copies if copy.verified]
    return ListedBackup(
        id=copies[0].entry.id,
        state=_state(copies[0]),
        restored=max(restores, key=lambda check: (check.subject == "store", timestamp(check.time)), default=None),
        manifest=copies[0].manifest,
        copies=tuple(
            BackupCopy(
                store=copy.entry.store.url,
                state=_state(copy),
                problem=copy.problem or ("the record of a check cannot be read" if copy.unreadable_check else ""),
                size=copy.entry.size,
                checks=copy.verifications,
                pinned=copy.entry.pinned,
            )
            for copy in copies
        ),
    )


def _state(copy: StoredBackup) -> State:
    if copy.manifest is None:
        return "unreadable" if copy.entry.complete else "incomplete"
    return "damaged" if copy.problem else "verified" if copy.verified else "unverified"


def _doubts(ordered: Sequence[selection.Backup]) -> list[Reason]:
    latest = next((backup for backup in ordered if backup.usable), None)
    current = [backup for backup in ordered if latest and not latest.replaces(backup)]
    return [Reason(code="latest-uncertain", text=text) for text in selection.doubts(current)]


def _store_warnings(stores: Sequence[ListedStore]) -> list[Reason]:
    return [
        Reason(
            code="store-not-read",
            subject=store.store,
            text=store.problem or f"{store.store} is a directory inside a store; use `--store {quote(store.parent)}`",
        )
        for store in stores
        if store.problem or store.parent
    ]


def _left_in_default(target: Target) -> tuple[str, ...]:
    """Return a note if the default directory still has backups from before the stores were configured."""
    default = recovery_stores.default_store()
    configured = target.access.inventory.backups.stores if target.access else ()
    urls = [*(store.url for store in configured), *(store.url for store in target.stores)]
    if not configured or os.path.realpath(default.url) in map(os.path.realpath, urls):
        return ()
    with open_stores([default]) as stores:
        manifests = [copy.manifest for copy in catalog.load_stores(stores, target.cluster)[0] if copy.manifest]
    if not manifests:
        return ()
    plain = sum(not manifest.recipients for manifest in manifests)
    text = (
        f"{default.url}/{target.cluster} still has {format_count(len(manifests), 'backup')} ({plain} unencrypted); "
        "it is not a configured store, so delete what you no longer need there"
    )
    return (text,)


def _backup_warnings(backups: Sequence[ListedBackup]) -> list[Reason]:
    warnings = [
        Reason(code="backup-copy-damaged", subject=backup.id, text=f"{copy.store}: {backup.id}: {copy.problem}")
        for backup in backups
        for copy in backup.copies
        if copy.problem and copy.state != "incomplete"
    ]
    limit = time.time() + selection.SKEW
    if future := sum(timestamp(backup.manifest.time) > limit for backup in backups if backup.manifest):
        text = (
            f"{format_count(future, 'backup is', 'backups are')} dated in the future; check the clocks of this machine "
            "and of the machine that takes backups"
        )
        warnings.append(Reason(code="backup-in-future", text=text))
    return warnings
