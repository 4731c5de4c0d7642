"""Prove that the WAL archive restores: replay it from one backup to the next, and compare the result with that backup."""

import contextlib
import time
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from requorum.backups import selection, spool
from requorum.backups.archive import layout
from requorum.backups.archive.layout import Period
from requorum.backups.catalog import StoredBackup
from requorum.backups.selection import Backup
from requorum.backups.stores.base import Store
from requorum.datafiles import archived
from requorum.datafiles.failures import BadCopy, CannotUnpack
from requorum.datafiles.files import DataFiles
from requorum.datafiles.workspace import Workspace
from requorum.errors import RequorumError
from requorum.evidence.model import WalSlice
from requorum.hosts.connection import LocalConnection
from requorum.operations.backup import trial_restore
from requorum.operations.backup.targets import Target
from requorum.operations.hosts import HostSelection
from requorum.reports.backup_verify import CheckedArchive
from requorum.survey.compare import merge


def check_store(
    store: Store,
    stored: Sequence[StoredBackup],
    selected: Sequence[StoredBackup],
    target: Target,
    at: HostSelection,
    spool_dir: Path | None,
) -> Iterator[CheckedArchive]:
    """Check the entries that lead to each selected backup in a store, and those after the last backup of a period."""
    spans = layout.spans_of(layout.pieces_in(store.objects(f"{target.cluster}/{layout.DIRECTORY}")))
    wanted = {copy.entry.id for copy in selected if copy.entry.store is store}
    backups = selection.newest_first(copy for copy in stored if copy.entry.store is store)
    for newest in (backup.manifest for backup in backups[:1] if backup.id in wanted):
        if not layout.span_after(newest, spans) and (hole := layout.hole_after_backup(newest, spans)):
            yield CheckedArchive(
                store=store.url,
                base=newest.id,
                until="",
                first=newest.index + 1,
                last=newest.index,
                result="bad",
                problem=hole,
            )
    for period in layout.periods_of(spans, backups):
        for base, following in zip(period.bases, (*period.bases[1:], None), strict=True):
            if (following or base).id in wanted:
                result = _check(store, period, base, following, target, at, spool_dir)
                hole = "" if following else layout.hole_after(period.span, spans)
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
            found = archived.unpack([store], period.span.series, base.manifest, last, at.identities, work)
            if found.problem or not following:
                return replace(report, result="bad" if found.problem else "decrypted", problem=found.problem)
            snapshot = directory / "snapshot"
            with DataFiles(at.identities) as data:
                data.unpack_stored(base.copies[0], base.manifest.snapshot, directory, snapshot)
            entries, wal = [WalSlice(member="archive", first=first, last=last, why="")], str(work.root / "wal")
            replay = trial_restore.Replay(
                count=last - first + 1, batches=lambda: merge.fetch_batches(entries, lambda _: (LocalConnection(), wal))
            )
            check = trial_restore.trial_restore(
                snapshot, following.manifest, target.access, "store", etcd_dir=at.etcd_dir, replay=replay
            )
    except (CannotUnpack, BadCopy, RequorumError) as err:
        return replace(report, result="not-checked", problem=str(err))
    seconds = round(time.monotonic() - began, 3)
    result = replace(report, problem=check.problem, compared=check.compared, seconds=seconds)
    return replace(result, result="replayed") if check.passed else result
