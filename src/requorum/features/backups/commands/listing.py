"""List and describe backups. Only their records are read."""

import os
import time
from collections.abc import Sequence
from dataclasses import dataclass, field, replace

from requorum.base.errors import NoSource, RequorumError, UsageError
from requorum.base.messages import unsigned
from requorum.base.messages.phrases import format_count
from requorum.base.messages.reasons import Reason, add_warnings, texts, with_warnings
from requorum.base.serialization.times import format_time, timestamp
from requorum.base.shell.shellwords import quote
from requorum.features.backups import catalog, empty_stores, selection, unfinished
from requorum.features.backups.catalog import StoredBackup
from requorum.features.backups.commands import own_runs, ownership
from requorum.features.backups.commands.archive import coverage
from requorum.features.backups.commands.targets import Target
from requorum.features.backups.reports.backup_list import (
    BackupCopy,
    BackupList,
    BackupShow,
    ListedBackup,
    ListedStore,
    ListedTimeline,
    State,
    TimelineState,
)
from requorum.features.backups.stores.base import Denied, Store, StoreError
from requorum.features.backups.stores.opening import open_stores
from requorum.features.backups.timelines.history import History, read_history
from requorum.features.backups.timelines.listing import Listing, list_each
from requorum.features.backups.timelines.ownership import Choice, branches_of
from requorum.hosts.parallel import parallel_map
from requorum.operations import recovery_stores
from requorum.survey.evidence.backup_ids import LATEST, matches

__all__ = ["list_backups", "show_backup", "show_in_any"]


@dataclass(frozen=True, slots=True)
class _Reading:
    store: ListedStore
    listing: Listing = field(default_factory=Listing)
    error: StoreError | None = None
    gone: Sequence[Reason] = ()


def list_backups(target: Target) -> BackupList:
    """List a cluster's backups. Raises StoreError if no store can be read."""
    if target.access:
        target.access.connections.start_logins(exclude=())  # the members are asked whose backups these are
    listings, stores, warnings = read_stores(target, LATEST)
    history = history_of(listings)
    copies, ordered = history.copies, history.backups
    owner = _owner(target, ordered)
    marked, choice = ownership.relations(history, owner), ownership.choice_for(history, owner)
    ours = [backup for backup in choice.history.backups if marked.get(backup.id) != "other-cluster"]
    backups = [replace(_describe(backup.copies), relation=marked.get(backup.id, "")) for backup in ordered]
    bare: dict[str, list[StoredBackup]] = {}
    for copy in (copy for copy in copies if copy.manifest is None):
        bare.setdefault(copy.entry.id, []).append(copy)
    backups += [_describe(sorted(group, key=lambda copy: not copy.entry.complete)) for group in bare.values()]
    warnings += [*unsigned.warnings(history.unsigned), *_doubts(choice, ours), *_backup_warnings(backups)]
    if ordered and marked.get(ordered[0].id) == "other-cluster":
        text = f"the newest backup named {target.cluster}, {ordered[0].id}, is of another cluster than the one on these hosts"
        warnings.append(Reason(code="backup-other-cluster", subject=ordered[0].id, text=text))
    latest = next((backup.id for backup in ours if backup.usable and not choice.undecided), "")
    notes = [*_left_in_default(target)]
    for store, listed in zip(target.stores, stores, strict=True):
        if not (listed.problem or listed.parent or any(copy.entry.store is store for copy in copies)):
            notes.append(empty_stores.suggest_other(store, target.cluster, [other.store for other in stores]))
    archive = coverage.describe({store: listing.pieces for store, listing in listings.items()}, history)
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
        timelines=_timelines(history),
    )
    return with_warnings(report, warnings)


def _timelines(history: History) -> tuple[ListedTimeline, ...]:
    lineage, listed = history.lineage, []
    copies = {branch.id for branch in branches_of(history) if branch.is_copy}
    for name, event in sorted(lineage.began.items(), key=lambda item: item[1].date):
        record = event.record
        state: TimelineState = "replaced"
        if name in lineage.rolled_back:
            state = "rolled-back"
        elif record in lineage.undecided:
            state = "undecided"
        elif name in copies:
            state = "copy"
        elif record.cause != "wipe" and not lineage.successors(name) and (event.follows or history.on_timeline(name)):
            state = "current"
        listed.append(
            ListedTimeline(
                id=name,
                state=state,
                cause=record.cause,
                time=format_time(event.date),
                parent=record.parent,
                fork_revision=record.fork.revision,
                run=record.run,
                moved=record.moved,
            )
        )
    return tuple(listed)


def show_backup(target: Target, name: str = LATEST) -> BackupShow:
    """Describe the backup that ``name`` selects. Raises UsageError or NoSource if there is none, or StoreError."""
    listings, stores, warnings = read_stores(target, name)
    copies, warnings = select(target, history_of(listings), warnings, name)
    copies, doubts = open_named(copies)
    backup = _describe(copies)
    warnings += [*doubts, *_backup_warnings([backup])]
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
    listings, _, warnings = read_stores(target, name or LATEST)
    return select(target, history_of(listings), warnings, name)


def select(
    target: Target, history: History, warnings: list[Reason], name: str | None
) -> tuple[list[StoredBackup], list[Reason]]:
    """Like :func:`find_copies`, for stores that were already read."""
    owner = _owner(target, history.copies) if name in (LATEST, None) else None
    own, choice = ownership.own_backups(history, owner), ownership.choice_for(history, owner)
    ids = {backup.id for backup in own}
    if name == LATEST:
        choice.require_decided()
        own = [backup for backup in choice.history.backups if backup.id in ids]
    copies = [copy for copy in history.copies if not copy.manifest or copy.entry.id in ids]
    left_out = unsigned.warnings(history.unsigned) if name in (LATEST, None) else []
    try:
        selected = history.resolve(LATEST if name is None else name, own)
    except (NoSource, UsageError) as err:
        message = "; ".join(
            filter(None, [f"{target.cluster}: {err.message}".removeprefix(": "), *texts([*warnings, *left_out])])
        )
        raise (StoreError if warnings else type(err))(message, hint=err.advice) from err
    if name == LATEST:
        warnings += _doubts(choice, own)
    return (copies if name is None else [*selected]), warnings + left_out


def open_named(copies: Sequence[StoredBackup]) -> tuple[list[StoredBackup], list[Reason]]:
    """Read the records of a backup that the operator has named, and warn if it is unsigned. Raises StoreError."""
    opened = catalog.load_named(copies)
    return opened, [unsigned.named(f"{it.entry.cluster}/{it.entry.id}") for it in opened if it.entry.named][:1]


def _owner(target: Target, backups: Sequence[object]) -> ownership.Owner | None:
    return ownership.find_owner(target.access) if backups else None


def history_of(listings: dict[Store, Listing]) -> History:
    """Return the history that some stores show, with what this machine knows of rollbacks."""
    return read_history(listings.values(), own_runs.rolled_back())


def read_stores(target: Target, name: str) -> tuple[dict[Store, Listing], tuple[ListedStore, ...], list[Reason]]:
    """Return the listings with the backups that ``name`` may select, the stores, and the warnings about those."""
    readings = parallel_map(lambda store: _read_store(store, target.cluster, name), target.stores)
    errors = [reading.error for reading in readings if reading.error]
    if len(errors) == len(readings):
        raise StoreError("; ".join(err.message for err in errors), hint=errors[0].advice)
    stores = tuple(reading.store for reading in readings)
    warnings = [*_store_warnings(stores), *(warning for reading in readings for warning in reading.gone)]
    pairs = zip(target.stores, readings, strict=True)
    return {store: reading.listing for store, reading in pairs if not reading.error}, stores, warnings


def _read_store(store: Store, cluster: str, name: str) -> _Reading:
    try:
        try:
            objects = store.objects()
            parent = "" if catalog.entries_in(store, objects) else catalog.enclosing_store(store)
        except Denied:  # the credentials may be limited to this cluster
            objects, parent = store.objects(cluster), ""
        entries = catalog.entries_in(store, objects)
        listing = Listing.of(store, [stored for stored in objects if stored.key.startswith(f"{cluster}/")])
        ours = [entry for entry in listing.entries if unfinished.own_files(entry)]
        listing.load([entry for entry in ours if name == LATEST or matches(entry.id, name)])
    except StoreError as err:
        return _Reading(ListedStore(store=store.url, problem=err.message), error=err)
    others = sorted({entry.cluster for entry in entries if entry.complete} - {cluster})
    gone = empty_stores.observe(store, cluster, [entry.id for entry in ours if entry.complete])
    missing = not objects and empty_stores.is_missing(store)
    listed = ListedStore(store=store.url, other_clusters=tuple(others), parent=parent, missing=missing)
    return _Reading(listed, listing, gone=gone)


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
    if copy.entry.unsigned:
        return "unsigned"
    if copy.manifest is None:
        return "unreadable" if copy.entry.complete else "incomplete"
    return "damaged" if copy.problem else "verified" if copy.verified else "unverified"


def _doubts(choice: Choice, ordered: Sequence[selection.Backup]) -> list[Reason]:
    if choice.undecided:
        return choice.warnings
    latest = next((backup for backup in ordered if backup.usable), None)
    current = [backup for backup in ordered if latest and not latest.replaces(backup)]
    return [*choice.warnings, *(Reason(code="latest-uncertain", text=text) for text in choice.history.doubts(current))]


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
        manifests = [backup.manifest for backup in read_history(list_each(stores, target.cluster)[0].values()).backups]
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
        if copy.problem and copy.state not in ("incomplete", "unsigned")
    ]
    limit = time.time() + selection.SKEW
    if future := sum(timestamp(backup.manifest.time) > limit for backup in backups if backup.manifest):
        text = (
            f"{format_count(future, 'backup is', 'backups are')} dated in the future; check the clocks of this machine "
            "and of the machine that takes backups"
        )
        warnings.append(Reason(code="backup-in-future", text=text))
    return warnings
