"""Ship the WAL archive of one cluster of a fleet, once or at every interval."""

import contextlib
import itertools
from collections.abc import Callable, Collection, Iterator
from dataclasses import replace
from pathlib import Path

from requorum.base import errors
from requorum.base.messages.phrases import format_count
from requorum.features.backups.commands import targets
from requorum.features.backups.commands.archive import run as archiver
from requorum.features.backups.reports.backup_archive import BackupArchive
from requorum.features.fleet import results
from requorum.features.fleet.engine import Records, Task
from requorum.features.fleet.model import Cluster
from requorum.features.fleet.reports import ClusterResult
from requorum.features.fleet.tasks import backup
from requorum.hosts.system import files
from requorum.inventory import file_names
from requorum.inventory.backups import StoreSettings
from requorum.operations.hosts import HostSelection
from requorum.operations.recovery_stores import default_store


def stores_of(cluster: Cluster, where: HostSelection) -> tuple[StoreSettings, ...]:
    """Return the stores of a cluster's archive, or nothing if it configures none. Raises UsageError."""
    inventory = _select(cluster, where).inventory()
    targets.require_valid_settings(inventory.backups)  # the mistake may be in `archive`
    return targets.store_settings(inventory, where.stores) if inventory.backups.archive else ()


def run(
    task: Task, records: Records, where: HostSelection, working: Callable[[str], None], _interrupted: Callable[[], bool]
) -> ClusterResult:
    """Ship the new entries once, if the inventory configures an archive."""
    if not stores_of(task.cluster, where):
        return results.of_task(task, "ok", errors.DONE, "no WAL archive is configured")
    working("archiving")
    where = _select(task.cluster, where)
    with _claim_name(task, records, where):
        return _result(task, [*archiver.archive(where, where.stores)])


def follow(
    task: Task,
    records: Records,
    where: HostSelection,
    turn: contextlib.AbstractContextManager[object],
    stopped: Callable[[], bool],
) -> Iterator[ClusterResult]:
    """Ship at every interval until ``stopped``. Store and yield each change of outcome. Raises RequorumError.

    ``turn`` is held during the first round, which may take a backup.
    """
    where = _select(task.cluster, where)
    latest, outcomes = dict[str, BackupArchive](), dict[str, object]()
    with contextlib.closing(archiver.follow(where, where.stores)) as rounds:
        with turn, _claim_name(task, records, where):
            first = next(rounds)
        for report in itertools.takewhile(lambda _: not stopped(), itertools.chain([first], rounds)):
            (shipped,) = report.stores
            latest[shipped.store] = report
            outcome = shipped.error and shipped.error.code, shipped.base, [it.code for it in report.warning_reasons]
            if outcomes.get(shipped.store) != outcome:
                outcomes[shipped.store] = outcome
                yield results.try_to_store(records, _result(task, latest.values()))


def _select(cluster: Cluster, where: HostSelection) -> HostSelection:
    return replace(
        where, inventory_path=cluster.inventory, cluster=cluster.select, for_backups=True, mention_others=False
    )


def _claim_name(task: Task, records: Records, where: HostSelection) -> contextlib.AbstractContextManager[None]:
    """Choose and lock the backup name as ``fleet backup`` does, because the archive's base may be the first backup."""
    found, store = where.inventory(), default_store().url
    inventory = file_names.for_writing(found, store, task.cluster.root)
    if inventory.backup_name != found.backup_name:
        files.make_dir(Path(store, inventory.backup_name))  # from now on, every command uses this name
    return backup.exclusive_name(task, records, inventory, where.stores)


def _result(task: Task, reports: Collection[BackupArchive]) -> ClusterResult:
    stores = [shipped for report in reports for shipped in report.stores]
    failures = {shipped.store: shipped.error for shipped in stores if shipped.error}
    problems = [f"cannot archive in {url}: {it.message.removeprefix(f'{url}: ')}" for url, it in failures.items()]
    problems += [text for report in reports for text in report.warnings]
    done = [f"archived {format_count(it.entries, 'entry', 'entries')} in {it.store}" for it in stores if not it.error]
    result = results.of_task(task, "ok", errors.DONE, "; ".join([*problems[:1], *done]), details=tuple(problems))
    error = next(iter(failures.values()), None)
    hint = error.advice.text if error else ""
    if error and not done:
        state = results.error_state(error.exit_code)
        return replace(result, state=state, exit_code=error.exit_code, code=error.code, hint=hint, succeeded="")
    if problems:
        return replace(result, state="warning", exit_code=errors.DONE_WITH_WARNINGS, hint=hint)
    return result
