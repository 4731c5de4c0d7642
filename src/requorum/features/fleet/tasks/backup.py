"""Back up one cluster of a fleet."""

import contextlib
import fcntl
from collections.abc import Callable, Iterator
from dataclasses import replace

from requorum.base import errors
from requorum.base.messages.phrases import format_count, join_names
from requorum.base.runtime.state import file_key, state_directory
from requorum.features.backups.commands import targets
from requorum.features.backups.commands.create import create
from requorum.features.backups.commands.schedule import archive_health
from requorum.features.fleet import results
from requorum.features.fleet.engine import Records, Task
from requorum.features.fleet.reports import ClusterResult
from requorum.features.fleet.tasks import diagnosis
from requorum.hosts.system import files
from requorum.inventory import file_names
from requorum.inventory.inventory import Inventory
from requorum.operations.hosts import HostSelection, open_cluster
from requorum.operations.recovery_stores import default_store
from requorum.reports.backup_create import BackupCreate


def run(
    task: Task, records: Records, where: HostSelection, working: Callable[[str], None], _interrupted: Callable[[], bool]
) -> ClusterResult:
    """Take, test and store a backup, and apply the inventory's retention policy."""
    working("backing up")
    with open_cluster(replace(where, for_backups=True)) as access:
        inventory = file_names.for_writing(access.inventory, default_store().url, task.cluster.root)
        options = task.backup
        if inventory.backups.prunes and not options.stores:
            options = replace(options, prune=True)
        stored = None
        with contextlib.suppress(errors.RequorumError, OSError):  # read first, because a new backup would hide the lag
            stored = archive_health.read(replace(access, inventory=inventory))
        with exclusive_name(task, records, inventory, options.stores):
            report = create(replace(access, inventory=inventory), options)
    return diagnosis.with_archive(_result(task, report), stored, inventory)


def _has_backup(task: Task, records: Records) -> bool:
    try:
        last = results.load(records, "backup", task.cluster.name)
    except errors.RequorumError:
        return False
    return bool(last and last.succeeded)


@contextlib.contextmanager
def exclusive_name(task: Task, records: Records, inventory: Inventory, stores: tuple[str, ...]) -> Iterator[None]:
    """Wait for this machine's other first backups under the same name, unless the cluster has a backup.

    A store refuses a second cluster under one name, but only once the first cluster's backup is complete.
    """
    if _has_backup(task, records):
        yield
        return
    directory = state_directory() / "backup-locks"
    files.make_dir(directory)
    with contextlib.ExitStack() as stack:
        for url in sorted({store.url for store in targets.store_settings(inventory, stores)}):
            lock = stack.enter_context((directory / file_key(url, inventory.backup_name)).open("a"))
            fcntl.flock(lock, fcntl.LOCK_EX)
        yield


def _result(task: Task, report: BackupCreate) -> ClusterResult:
    details = [*report.warnings, *(note.text for note in report.notes)]
    if error := report.error:
        details += [f"{report.id} was stored, and is marked as damaged"] if report.id else []
        state = results.error_state(error.exit_code)
        return results.of_task(
            task, state, error.exit_code, error.message, code=error.code, hint=error.advice.text, details=tuple(details)
        )
    if report.state == "skipped":
        return results.of_task(task, "ok", errors.DONE, "no backup is due", details=tuple(details))
    assert report.manifest is not None
    details += [f"stored in {upload.location}" for upload in report.stores if upload.location]
    details += [f"pruned {format_count(len(item.removed), 'backup')} from {item.store}" for item in report.pruned]
    summary = f"backed up revision {report.manifest.revision}"
    if stores := [upload.store for upload in report.stores if upload.location]:
        summary += f" to {join_names(stores)}"
    if any(note.code == "backup-unencrypted" for note in report.notes):
        summary += ", not encrypted"
    return results.of_task(
        task,
        "warning" if report.warnings else "ok",
        errors.DONE_WITH_WARNINGS if report.warnings else errors.DONE,
        "; ".join([summary, *report.warnings[:1]]),
        details=tuple(details),
        revision=report.manifest.revision,
    )
