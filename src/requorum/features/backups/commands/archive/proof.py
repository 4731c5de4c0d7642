"""Prove that the WAL archive restores: replay it from one backup to the next, and compare the result with that backup."""

import contextlib
import time
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.features.backups import spool
from requorum.features.backups.archive.layout import Period
from requorum.features.backups.catalog import StoredBackup
from requorum.features.backups.commands import trial_restore
from requorum.features.backups.commands.targets import Target
from requorum.features.backups.reading import archived, stored_copy
from requorum.features.backups.reports.backup_verify import CheckedArchive
from requorum.features.backups.selection import Backup
from requorum.features.backups.stores.base import Store
from requorum.features.backups.timelines.history import History
from requorum.operations.hosts import HostSelection
from requorum.survey.datafiles.failures import BadCopy, CannotUnpack
from requorum.survey.datafiles.files import DataFiles
from requorum.survey.datafiles.workspace import Workspace


def check_store(
    store: Store,
    history: History,
    selected: Sequence[StoredBackup],
    target: Target,
    at: HostSelection,
    spool_dir: Path | None,
) -> Iterator[CheckedArchive]:
    """Check the entries that lead to each selected backup in a store, and those after the last backup of a period."""
    wanted = {copy.entry.id for copy in selected if copy.entry.store is store}
    for newest in (backup for backup in history.backups[:1] if backup.id in wanted):
        if not history.span_after(newest) and (hole := history.hole_after(newest)):
            index = newest.manifest.index
            yield CheckedArchive(
                store=store.url, base=newest.id, until="", first=index + 1, last=index, result="bad", problem=hole
            )
    for period in history.periods():
        for backup in (backup for backup in period.bases if backup.id in wanted):
            # A replay of no entries would prove nothing.
            for base in [it for it in period.bases if it.manifest.index < backup.manifest.index][-1:]:
                yield _check(store, period, base, backup, target, at, spool_dir)
        last = [it for it in period.bases if it.manifest.index == period.bases[-1].manifest.index]
        for base in [backup for backup in last if backup.id in wanted][-1:]:
            result, hole = _check(store, period, base, None, target, at, spool_dir), history.hole_after(base)
            yield replace(result, result="bad", problem=result.problem or hole) if hole else result


def _check(
    store: Store,
    period: Period,
    base: Backup,
    following: Backup | None,
    target: Target,
    at: HostSelection,
    spool_dir: Path | None,
) -> CheckedArchive:
    began, first = time.monotonic(), base.manifest.index + 1
    last = following.manifest.index if following else period.span.last
    report = CheckedArchive(
        store=store.url, base=base.id, until=following.id if following else "", first=first, last=last, result="bad"
    )
    try:
        if not at.identities:
            reader = archived.Reader([store], period.span.series)
            for _ in reader.shipments(first, last, first):
                pass
            return replace(report, result="bad" if reader.problem else "digest-only", problem=reader.problem)
        with spool.open_spool(spool_dir) as directory, contextlib.closing(Workspace(directory)) as work:
            found, log = archived.unpack([store], period.span.series, base.manifest, last, at.identities, work)
            if found.problem or not following:
                return replace(report, result="bad" if found.problem else "decrypted", problem=found.problem)
            snapshot = directory / "snapshot"
            with DataFiles(at.identities) as data:
                stored_copy.unpack(base.copies[0], base.manifest.snapshot, directory, data.identities, snapshot)
            replay = trial_restore.Replay(count=last - first + 1, batches=lambda: log.batches(first, last))
            check = trial_restore.trial_restore(
                snapshot, following.manifest, target.access, "store", etcd_dir=at.etcd_dir, replay=replay
            )
    except (CannotUnpack, BadCopy, RequorumError) as err:
        return replace(report, result="not-checked", problem=str(err))
    seconds = round(time.monotonic() - began, 3)
    result = replace(report, problem=check.problem, compared=check.compared, seconds=seconds)
    return replace(result, result="replayed") if check.passed else result
