"""Turn a time into a state of the cluster. Every command that takes a time uses this module.

1. The shipments' headers and the backups' manifests give a lower bound (:mod:`requorum.features.backups.timelines.points`).
2. The timestamps in the archived entries that follow it, or in the next backup, raise that bound.
3. The members' data is dated by its timestamps, and by the same shipments and backups.

Invariant: a result is replaced only by one that is later (:meth:`Moment.is_after`), so no evidence makes it older.
"""

import contextlib
import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from requorum.base.errors import RequorumError, UsageError
from requorum.base.serialization.times import format_time
from requorum.etcd import messages
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.mvcc.dbfile import DbFacts
from requorum.etcd.wal import first_start, waldir
from requorum.features.backups.archive.bounds import Sample
from requorum.features.backups.reading import archive_points, stored
from requorum.features.backups.reading.stored import StoredBackups
from requorum.features.backups.selection import Backup
from requorum.features.backups.timelines import points
from requorum.features.backups.timelines.points import Mark, Point
from requorum.features.objects.catalog import Catalog
from requorum.features.objects.history import reading
from requorum.features.objects.history.archive.entries import Entries
from requorum.features.objects.history.archive.spool import Spool
from requorum.features.objects.history.model import History
from requorum.features.objects.history.reading import Files
from requorum.features.objects.times import Clock, Moment, Period
from requorum.hosts.connection import LocalConnection
from requorum.survey.datafiles.files import DataFiles
from requorum.survey.evidence.cluster_identity import parse_id
from requorum.survey.kubernetes.encryption import Keyring
from requorum.survey.snapshots import archives


@dataclass(frozen=True, slots=True, kw_only=True)
class Dated:
    """The stored data that a time stands for.

    It is ``base`` with the archived entries up to ``index``. If that is 0, it is ``base`` at the revision of ``moment``.

    - ``gap``: set if the stores lack entries that may be from before the time.
    - ``unread``: why data that might be closer to the time could not be opened.
    - ``spool``: the changes up to ``index``, if they were worked out for the dating, and kept.
    """

    base: Backup
    moment: Moment
    index: int = 0
    gap: str = ""
    unread: str = ""
    spool: Spool | None = None

    @property
    def path(self) -> str:
        """The backup's ``NAME/ID``."""
        return stored.path_of(self.base)

    @property
    def cut_at(self) -> int | None:
        """The revision to take the backup back to, if it has later writes."""
        return self.moment.revision if not self.index and self.moment.revision < self.base.manifest.revision else None


def in_stores(
    listed: StoredBackups,
    backups: Sequence[Backup],
    files: DataFiles,
    time: float,
    keyring: Keyring | None = None,
    *,
    partial: bool = False,
    keep_spool: bool = False,
) -> Dated | None:
    """Return the newest state without a write after ``time`` that one of ``backups`` leads to. Raises RequorumError.

    With ``partial``, a state whose history was compacted is preferred to an older backup that has no archive.
    ``keep_spool`` is for a caller that will read the state, and so need not replay the entries again.
    """
    point = archive_points.at_time(listed, backups, time)
    problems: list[str] = []

    def read(fetch: Callable[[], Files], marks: Sequence[Mark] = ()) -> tuple[History, Moment] | None:
        try:
            found = fetch()
            problems.extend(found.problems)
            history = reading.read_files(found, past=False)
            with contextlib.suppress(UsageError):  # nothing in it is known to be that old
                return history, Clock(Catalog(history, keyring), shipped=samples(history, marks)).moment(time)
        except (RequorumError, EtcdFileError) as err:
            problems.append(files.as_given(str(err)))
        return None

    best = _of_point(point, time) if point else None
    if point and best and point.limit > point.index:
        base, limit = best.base, point.limit
        if dated := read(lambda: reading.files_of_archive(files, base, limit), point.marks):
            history, moment = dated
            if moment.index > point.index:
                best = replace(best, moment=moment, index=moment.index)
            if history.spool and keep_spool:
                history.spool.truncate(best.index)
                best = replace(best, spool=history.spool)
            elif history.spool:
                history.spool.close()
    elif best and best.index:  # the members may still have what the archive cannot supply
        problems += filter(None, [archives.read(files, best.path, best.index).problem])
    if best and point and point.covered:
        return replace(best, moment=replace(best.moment, enclosed=True), unread=problems[0] if problems else "")

    later = [backup for backup in backups if backup.usable and points.mark_of_backup(backup).read > time]
    if later:
        following = min(later, key=lambda backup: backup.taken)
        if dated := read(lambda: reading.files_of_backup(files, LocalConnection(), stored.path_of(following))):
            history, moment = dated
            is_enough = history.is_complete_at(moment.revision) or (partial and not (best and best.index))
            if is_enough and (best is None or moment.is_after(best.moment)):
                best = Dated(base=following, moment=moment)
    if best is None:
        return None
    # Times are printed in whole seconds, so the second in which the archive ends is not a gap.
    has_gap = not best.moment.enclosed and time >= best.moment.current.earliest + 1
    gap = f"the WAL archive does not cover {format_time(time)}, so writes from before that time may be missing"
    return replace(best, gap=gap if has_gap else "", unread=problems[0] if problems else "")


def _of_point(point: Point, time: float) -> Dated:
    moment = Moment(
        point.revision,
        point.describe(time),
        current=Period(point.began or -math.inf, point.read),
        cluster_id=parse_id(point.base.manifest.cluster_id),
        index=point.index,
    )
    return Dated(base=point.base, moment=moment, index=point.index if point.archived else 0)


def samples(history: History, marks: Sequence[Mark]) -> tuple[Sample, ...]:
    """Convert marks to revisions. A shipment can have writes that followed the revision in its header."""
    return tuple((max(mark.revision, history.revision_by(mark.index)), mark.began, mark.read) for mark in marks)


def on_timeline(marks: Sequence[Mark], db: DbFacts, wal: Path | Entries | None) -> list[Mark]:
    """Return the marks that a member's files continue. The caller has compared the cluster IDs."""
    anchors = [mark.anchor for mark in marks if mark.request_id]
    found = _entries_at(wal, anchors) if wal and anchors else {}

    def is_continued(mark: Mark) -> bool:
        if mark.request_id and mark.anchor in found:
            return first_start.request_id_of(found[mark.anchor]) == mark.request_id
        # A manual restore can keep the cluster ID, but it resets the index. An entry adds at most one revision.
        entries = db.consistent_index - mark.index
        return entries >= 0 and 0 <= db.revision - mark.revision <= entries + mark.uncounted

    return [*filter(is_continued, marks)]


def _entries_at(wal: Path | Entries, indexes: Sequence[int]) -> dict[int, bytes]:
    """Return the encoded entries at those ``indexes`` that a WAL has."""
    if isinstance(wal, Entries):
        return wal.at(indexes)
    try:
        entries = waldir.read_log(str(wal), keep_after=min(indexes) - 1, until=max(indexes)).entries
    except EtcdFileError:
        return {}
    return {index: messages.encode_entry(entry) for index in indexes if (entry := entries.get(index))}
