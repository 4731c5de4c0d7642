"""Copy verified backups and their WAL archive to another store, without decrypting them."""

from collections.abc import Callable, Sequence
from dataclasses import replace

from requorum.base.errors import NoSource, UsageError
from requorum.base.messages.phrases import format_count, join_names
from requorum.base.messages.reasons import Reason, with_warnings
from requorum.base.shell import shellwords
from requorum.features.backups import catalog, empty_stores, replication
from requorum.features.backups.catalog import StoredBackup
from requorum.features.backups.commands import listing
from requorum.features.backups.commands.targets import Target, store_settings
from requorum.features.backups.reports.backup_change import BackupChange, ChangedCopy
from requorum.features.backups.selection import Backup
from requorum.features.backups.stores.base import Store, StoreError
from requorum.features.backups.stores.opening import open_stores
from requorum.features.backups.timelines.history import History
from requorum.features.backups.timelines.listing import list_whole
from requorum.survey.evidence.backup_ids import LATEST

__all__ = ["copy_backups"]


def copy_backups(
    target: Target, to: str, name: str | None = None, *, show: Callable[[ChangedCopy], object] = str
) -> BackupChange:
    """Copy the backup ``name``, or every verified backup, from the target's stores to the store ``to``.

    ``show`` receives each result as soon as it is known. Raises NoSource or UsageError if there is nothing to copy,
    Refused if ``to`` has another cluster under this name, and StoreError if it cannot be listed.
    """
    access = target.access
    settings = store_settings(access.inventory if access else None, [to])
    with open_stores(settings, access.connections if access else None) as (destination,):
        sources = tuple(store for store in target.stores if store.url != destination.url)
        if not sources:
            raise UsageError(f"{to} is the only store", hint="name the store to copy from with `--store URL`")
        listings, _, warnings = listing.read_stores(replace(target, stores=sources), LATEST)
        history = listing.history_of(listings)
        copies, warnings = listing.select(target, history, warnings, name)
        ids = {copy.entry.id for copy in copies}
        backups = [backup for backup in history.backups if backup.id in ids]
        verified = [backup for backup in backups if backup.copies[0].verified]
        if not verified:
            has_identity = bool(access and access.where.identities)
            raise _unverified_error(copies[0], backups, sources, named=bool(name), has_identity=has_identity)
        there = list_whole(destination, target.cluster)
        if replication.copy_signatures(listings, (stored.key for stored in there.objects), there, destination):
            there = list_whole(destination, target.cluster)  # the originals were signed after an earlier copy
        present, both = there.loaded, listing.history_of({**listings, destination: there})
        theirs = listing.history_of({destination: there}).backups
        wanted = replication.of_same_cluster(verified, theirs, both, destination)
        earlier = [copy.entry.id for copy in present.values() if copy.entry.complete]
        empty_stores.observe(destination, target.cluster, earlier)
        notes = [] if earlier else _new_store_notes(destination, target.cluster, sources)
        replication.copy_records(listings, there, destination)
        results = []
        for backup in reversed(wanted):
            refusal = None if backup.id in earlier else _refuse_to_displace(backup, theirs, both, destination)
            results.append(refusal or _copy_backup(backup, destination, present.get(backup.id)))
            show(results[-1])
        if stored := [*earlier, *(result.id for result in results if result.result == "copied")]:
            warnings += empty_stores.observe(destination, target.cluster, stored)
        failed = {result.id for result in results if result.result == "failed"}
        bases = [backup for backup in wanted if backup.id not in failed]
        objects, problems = _copy_archive([*listings], history, bases, backups, destination)
    if unverified := len(ids) - len(verified):
        notes.append(_left_out(unverified, "not verified or not signed" if history.unsigned else "not verified"))
    if foreign := len(verified) - len(wanted):
        notes.append(_left_out(foreign, "of another cluster"))
    report = BackupChange(cluster=target.cluster, copies=tuple(results), notes=tuple(notes), archive_objects=objects)
    return with_warnings(report, [*warnings, *problems])


def _unverified_error(
    first: StoredBackup, backups: Sequence[Backup], sources: Sequence[Store], *, named: bool, has_identity: bool
) -> NoSource:
    """Return the error for a selection without a verified backup. ``first`` is its first copy."""
    backup_id = first.entry.id
    if first.entry.unsigned:
        return NoSource(
            f"{backup_id} has no valid signature",
            changed=replication.UNCHANGED,
            hint=f"if it is yours, run `{shellwords.requorum('backup', 'sign', backup_id)}` first",
        )
    command = ["backup", "verify", backup_id]
    if backups and backups[0].manifest.recipients and not has_identity:
        command += ["--identity", "FILE"]
    urls = join_names(store.url for store in sources)
    return NoSource(
        f"{backup_id} is not verified" if named else f"no backup in {urls} is verified",
        changed=replication.UNCHANGED,
        hint=f"run `{shellwords.requorum(*command)}` first",
    )


def _new_store_notes(destination: Store, cluster: str, sources: Sequence[Store]) -> list[str]:
    notes = [f"this starts a new store for {cluster} in {destination.url}"]
    if nearby := empty_stores.suggest_other(destination, cluster, [store.url for store in sources]):
        notes.append(nearby)
    return notes


def _left_out(count: int, what: str) -> str:
    return f"left out {format_count(count, 'backup that is', 'backups that are')} {what}"


def _copy_archive(
    sources: Sequence[Store], history: History, bases: Sequence[Backup], selected: Sequence[Backup], destination: Store
) -> tuple[int, list[Reason]]:
    """Return the number of objects copied, and a warning for each reason why the copy restores less than it could."""
    try:
        count, errors = replication.copy_archive(sources, history, bases, destination)
    except StoreError as err:
        count, errors = 0, [err]
    problems = [err.with_advice.text for err in errors[:3]]
    latest = next(backup for backup in selected if backup.usable)
    span = history.span_after(latest)
    if span and not any(history.span_after(base) is span for base in bases):
        command = shellwords.requorum("backup", "verify", latest.id, "--identity", "FILE")
        problems.append(f"its base {latest.id} was not copied; if that is not verified, run `{command}` first")
    problems += filter(None, [history.hole_after(latest)])
    texts = [f"{destination.url} lacks a part of the WAL archive: {problem}" for problem in problems]
    return count, [Reason(code="wal-archive-gap", subject=destination.url, text=text) for text in texts]


def _refuse_to_displace(
    backup: Backup, theirs: Sequence[Backup], both: History, destination: Store
) -> ChangedCopy | None:
    """Return a failure if an older backup would become the destination's latest, which has no record of a reset."""
    if not theirs or not replication.would_displace(backup, theirs[0], both):
        return None
    latest = theirs[0]
    problem = f"{backup.id} was not copied: its higher revision would make it latest instead of the newer {latest.id}"
    hint = "the cluster was wiped or restored in between, so copy it to another directory or prefix"
    return ChangedCopy(id=backup.id, store=destination.url, result="failed", problem=problem, hint=hint)


def _copy_backup(backup: Backup, destination: Store, present: StoredBackup | None) -> ChangedCopy:
    """Copy from the first source whose files are intact. A complete backup in the destination is never overwritten."""
    result = ChangedCopy(id=backup.id, store=destination.url, result="copied")
    pinned = any(copy.entry.has_own_pin for copy in backup.copies)
    if present and present.entry.complete:
        if present.manifest and present.manifest.files == backup.manifest.files and not present.problem:
            if not pinned or present.entry.has_own_pin:
                return replace(result, result="present", hint=result.advice)
            try:
                catalog.write_pin(present.entry)
            except StoreError as err:
                return replace(result, result="failed", problem=err.message, hint=err.advice)
            return replace(result, result="pinned", hint=result.advice)
        command = shellwords.requorum("backup", "delete", backup.id, "--store", destination.url)
        problem = f"{destination.url} has another copy of {backup.id}: {present.problem or 'its files differ'}"
        return replace(result, result="failed", problem=problem, hint=f"to replace it, run `{command}` first")
    errors = []
    for source in (copy for copy in backup.copies if copy.verified):
        try:
            replication.copy_files(source, destination, pinned=pinned)
        except StoreError as err:
            errors.append(err)
        else:
            return result
    problem = "; ".join(dict.fromkeys(err.message for err in errors))
    return replace(result, result="failed", problem=problem, hint=errors[0].advice)
