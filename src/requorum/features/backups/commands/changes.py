"""Pin, unpin or delete one named backup in each store that has it."""

import contextlib
import time
from collections.abc import Callable, Sequence
from dataclasses import replace

from requorum.base.errors import Refused, UsageError
from requorum.base.messages.hint import Hint
from requorum.base.messages.reasons import Reason, with_warnings
from requorum.base.messages.suggestion import suggest
from requorum.base.shell import shellwords
from requorum.features.backups import catalog, empty_stores, holds, unfinished
from requorum.features.backups.catalog import StoredBackup
from requorum.features.backups.commands import listing
from requorum.features.backups.commands.targets import Target
from requorum.features.backups.reports.backup_change import BackupChange, ChangedCopy, Outcome
from requorum.features.backups.stores.base import Missing, StoreError
from requorum.survey.evidence.backup_ids import id_time

__all__ = ["delete", "pin", "unpin"]

_UNCHANGED = "nothing was deleted"
_UPLOAD_SECONDS = 3600.0


def pin(target: Target, name: str) -> BackupChange:
    """Protect a backup from pruning and deletion. Raises StoreError, NoSource or UsageError if it is not found."""

    def pin_copy(copy: StoredBackup) -> None:
        catalog.write_pin(copy.entry)
        if copy.entry.complete and not catalog.refresh(copy.entry).complete:
            raise StoreError(f"{copy.entry.store.url}: cannot pin the backup {copy.entry.id}: it has just been deleted")

    copies, warnings = listing.find_copies(target, name)
    lacking = [store.url for store in target.stores if all(copy.entry.store is not store for copy in copies)]
    notes = tuple(f"no copy of {copies[0].entry.id} was found in {url}, so none is pinned there" for url in lacking)
    return replace(_each(target, copies, warnings, "pinned", pin_copy), notes=notes)


def unpin(target: Target, name: str) -> BackupChange:
    """Let the retention policy apply to a backup again. Raises like :func:`pin`.

    The holds of unfinished runs are released only if no copy has a pin of its own to remove.
    """
    copies, warnings = listing.find_copies(target, name)
    keeps_holds = any(copy.entry.has_own_pin for copy in copies)

    def unpin_copy(copy: StoredBackup) -> None:
        entry = copy.entry
        if entry.has_own_pin and entry.held_by:
            holds.write_pin(entry)
        elif entry.has_own_pin:
            entry.store.delete(entry.key(catalog.PIN))
        for run in () if keeps_holds else entry.held_by:
            holds.release(entry, run)

    report = _each(target, copies, warnings, "unpinned", unpin_copy)
    done = [copy for copy, result in zip(copies, report.copies, strict=True) if result.result != "failed"]
    notes = (
        f"the unfinished run {run} still holds the backup; if that run was abandoned, repeat the command"
        if keeps_holds
        else f"released the hold of run {run}, which cannot be resumed once the backup is pruned"
        for run in sorted({run for copy in done for run in copy.entry.held_by})
    )
    return replace(report, notes=tuple(notes))


def delete(target: Target, name: str, *, allow_last: bool = False) -> BackupChange:
    """Delete the backup whose ID, or whole suffix, is ``name``. Raises like :func:`pin`.

    Before anything is deleted, raises Refused if a copy is pinned or, without ``allow_last``, if no other backup in its
    store is as good.
    """
    copies, warnings = listing.find_copies(target, name)
    if name not in (backup_id := copies[0].entry.id, backup_id.partition("-")[2]):
        raise UsageError(
            f"{name!r} is not a whole ID",
            changed=_UNCHANGED,
            hint=Hint(f"to delete {backup_id}, run ", suggest("backup", "delete", backup_id)),
        )
    for copy in copies:
        _require_unpinned(copy.entry)
        _require_not_uploading(copy.entry)
        if not allow_last:
            _require_successor(copy)
    hiding = []

    def delete_copy(copy: StoredBackup) -> None:
        if catalog.refresh(copy.entry).pinned:
            raise StoreError(f"{copy.entry.store.url}: {backup_id} has just been pinned")
        if any([*unfinished.delete_files(copy)]):
            hiding.append(copy.entry.store.url)
        if not any(entry.complete for entry in catalog.list_entries(copy.entry.store, target.cluster)):
            empty_stores.forget(copy.entry.store, target.cluster)

    report = _each(target, copies, warnings, "deleted", delete_copy)
    return replace(report, notes=tuple(f"{url}: {unfinished.ONLY_HIDDEN}" for url in hiding))


def _require_unpinned(entry: catalog.Entry) -> None:
    if entry.held_by:
        raise Refused(
            f"the unfinished run {entry.held_by[0]} needs {entry.id} in {entry.store.url}",
            code="delete-unsafe",
            changed=_UNCHANGED,
            hint=Hint(
                "finish that run or roll it back; if it was abandoned, run ",
                suggest("backup", "unpin", entry.id).when("if the run was abandoned"),
                " first",
            ),
        )
    if entry.pinned:
        raise Refused(
            f"{entry.id} is pinned in {entry.store.url}",
            code="delete-unsafe",
            changed=_UNCHANGED,
            hint=f"if it is no longer needed, run `{shellwords.requorum('backup', 'unpin', entry.id)}` first",
        )


def _require_not_uploading(entry: catalog.Entry) -> None:
    """Raise Refused if an upload may still write its manifest, and so report a backup that has no snapshot."""
    touched = max(stored.modified for stored in entry.objects.values())
    if not entry.complete and max(touched, id_time(entry.id)) > time.time() - _UPLOAD_SECONDS:
        raise Refused(
            f"{entry.id} is incomplete in {entry.store.url}, and was written to in the last hour",
            code="delete-unsafe",
            changed=_UNCHANGED,
            hint=Hint(
                "its upload may still be running; repeat the command in an hour, or leave it to ",
                suggest("backup", "prune"),
            ),
        )


def _require_successor(copy: StoredBackup) -> None:
    """Raise Refused if a copy may be usable, and its store has no intact backup of the cluster that is as good."""
    entry, manifest = copy.entry, copy.manifest
    if copy.snapshot_problem:
        return
    others = [other for other in catalog.list_entries(entry.store, entry.cluster) if other.id != entry.id]
    for other in catalog.load_all(others):
        is_as_good = other.verified if copy.verified else not other.problem
        if is_as_good and other.manifest and other.manifest.same_cluster(manifest or other.manifest):
            with contextlib.suppress(Missing, catalog.Altered):
                catalog.check_all_files(other, other.manifest)
                return
    raise Refused(
        f"{entry.id} is its cluster's last {'verified' if copy.verified else 'usable'} backup in {entry.store.url}",
        code="delete-unsafe",
        changed=_UNCHANGED,
        hint="run `requorum backup create` first or, to delete it anyway, add `--allow-last`",
    )


def _each(
    target: Target,
    copies: Sequence[StoredBackup],
    warnings: Sequence[Reason],
    outcome: Outcome,
    change: Callable[[StoredBackup], None],
) -> BackupChange:
    results = []
    for copy in copies:
        result = ChangedCopy(id=copy.entry.id, store=copy.entry.store.url, result=outcome)
        try:
            change(copy)
        except StoreError as err:
            result = replace(result, result="failed", problem=err.message, hint=err.advice)
        results.append(result)
    return with_warnings(BackupChange(cluster=target.cluster, copies=tuple(results)), warnings)
