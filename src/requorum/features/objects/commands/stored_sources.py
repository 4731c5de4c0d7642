"""Fetch a stored backup. The cluster's hosts are contacted only if they hold a store."""

import contextlib
import re
from dataclasses import dataclass, replace
from pathlib import Path

from requorum.base.errors import RequorumError, UsageError
from requorum.base.serialization.times import format_time
from requorum.etcd.mvcc import rewind
from requorum.features.backups.reading import archive_points, backup_names, stored
from requorum.features.backups.reading.archive_points import Chosen
from requorum.features.backups.reading.stored import StoredBackups
from requorum.features.backups.selection import Backup
from requorum.features.backups.timelines import ownership, points
from requorum.features.backups.timelines.points import Mark
from requorum.features.objects.commands import dating
from requorum.features.objects.history import reading
from requorum.features.objects.history.reading import Files
from requorum.hosts.connection import LocalConnection
from requorum.operations import recovery_stores
from requorum.operations.hosts import ClusterAccess, HostSelection
from requorum.survey.datafiles import copies
from requorum.survey.datafiles.files import DataFiles
from requorum.survey.evidence.backup_ids import LATEST
from requorum.survey.evidence.cluster_identity import parse_id
from requorum.survey.evidence.store_search import StoreSearch
from requorum.survey.evidence.stores import BACKUP_NAME, cluster_in
from requorum.survey.kubernetes.encryption import Keyring

NAME = BACKUP_NAME
UNMISTAKABLE = re.compile(r"latest|\d{8}T.*")
"""The names of backups that are not worth looking for among the members."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Reach:
    """What a query needs of the past: the state at a Unix ``time`` or at a ``revision``, or the changes ``since``.

    With ``required``, the data must end at ``time``, because the caller will not date it.
    """

    time: float | None = None
    revision: int | None = None
    since: float | None = None
    required: bool = False


NEWEST = Reach()


def fetch(
    source: str,
    where: HostSelection,
    cluster: ClusterAccess | None,
    fetcher: DataFiles,
    reach: Reach = NEWEST,
    keyring: Keyring | None = None,
) -> Files:
    """Download ``[NAME/]latest`` or ``[NAME/]ID``. Raises UsageError unless that selects one backup.

    ``latest`` includes the WAL archive. If ``reach`` is in the past, an earlier backup of its cluster is used.
    """
    search = recovery_stores.search_to_name(cluster.inventory if cluster else None, where.stores, where.cluster)
    name, _, wanted = source.rpartition("/")
    if wanted == LATEST and (past := _in_the_past(replace(search, name=name or search.name), fetcher, reach, keyring)):
        return past
    named = backup_names.resolve(fetcher, search, source)
    listed = StoredBackups(replace(search, name=cluster_in(named.path)), fetcher)
    if wanted == LATEST and (chosen := archive_points.end_after(listed, named.path)):
        if reach.time is None and reach.since is not None:  # a later backup may have lost changes to compaction
            chosen = archive_points.from_first_base(listed, chosen, reach.since)
        found = _with_archive(chosen, listed, fetcher)
        if (time := reach.time or reach.since) is not None:
            base = "the newest backup" if chosen.backup == named.path else f"the backup {chosen.backup}"
            text = f"only {base} and the entries after it are read, because the WAL archive lacks {format_time(time)}"
            advice = f"read another part with `{LATEST}@TIME`"
            where.tell(f"note: {text}; {archive_points.coverage(listed)}; {advice}")
    else:
        found = _backup_alone(named.path, fetcher)
    return replace(found, problems=(*found.problems, *(caveat.text for caveat in named.caveats)))


def _in_the_past(search: StoreSearch, fetcher: DataFiles, reach: Reach, keyring: Keyring | None) -> Files | None:
    """Return the stored data that covers ``reach``, or None to use the newest backup."""
    if reach == NEWEST:
        return None
    stores, time = fetcher.stores(search.stores), reach.time or reach.since
    names = {search.name} if search.name else {cluster_in(path) for path in stores.all_paths()}
    if len(names) != 1:
        return None
    search = replace(search, name=names.pop())
    if time is not None:
        stores.load_around(search.name, time)
    listed = StoredBackups(search, fetcher)
    choice = ownership.choose(listed.whole, None)
    choice.require_decided()
    listed, ours = listed.limited_to(choice.history), [*choice.backups]
    if reach.time is None:
        revision = reach.revision or 0
        chosen = archive_points.around_revision(listed, ours, revision) if time is None else _since(listed, ours, time)
        return _with_archive(chosen, listed, fetcher) if chosen else None
    dated = dating.in_stores(listed, ours, fetcher, reach.time, keyring, partial=not reach.required, keep_spool=True)
    if dated:
        found = _files_at(dated, fetcher, cut=reach.required)
        unread = [f"cannot read {store.subject}: {store.text}" for store in listed.failures if dated.gap]
        return replace(found, problems=(*found.problems, *filter(None, (dated.gap, dated.unread)), *unread))
    if reach.required:
        raise UsageError(
            f"the WAL archive does not cover {format_time(reach.time)}",
            hint=archive_points.coverage(listed) or "there is none; run `requorum backup list` to see the backups",
        )
    return None


def _since(listed: StoredBackups, ours: list[Backup], time: float) -> Chosen | None:
    """Return the last backup before ``time`` with all its entries, unless they end before the later changes."""
    point = archive_points.at_time(listed, ours, time)
    if not (point and (end := archive_points.end_after(listed, stored.path_of(point.base)))):
        return None
    newest = stored.path_of(ours[0])
    if listed.span_after(newest) is listed.span_after(end.backup):
        return end
    if not point.covered and end.index <= point.index:
        return None
    return replace(end, hole=end.hole or f"later changes follow the backup {newest}; omit the time to read those")


def _files_at(dated: dating.Dated, fetcher: DataFiles, *, cut: bool) -> Files:
    """Fetch the state at a time. Without ``cut``, a backup that has later writes is returned whole, with no note."""
    if dated.index:
        found = reading.files_of_archive(fetcher, dated.base, dated.index, exact=True)
        return replace(found, note=dated.moment.note, spool=dated.spool)
    found = _backup_alone(dated.path, fetcher)
    if dated.cut_at:
        if not cut:
            return found
        file = fetcher.workspace().new_file()
        rewind.write(str(found.db), dated.cut_at, file)
        file.flush()
        found = replace(found, db=Path(copies.path_of(file)))
    return replace(found, note=dated.moment.note)


def _backup_alone(path: str, fetcher: DataFiles) -> Files:
    return replace(reading.files_of_backup(fetcher, LocalConnection(), path), label=f"backup {path}")


def _with_archive(chosen: Chosen, listed: StoredBackups, fetcher: DataFiles) -> Files:
    base = next(backup for backup in listed.backups if stored.path_of(backup) == chosen.backup)
    found = reading.files_of_archive(fetcher, base, chosen.index, hole=chosen.hole)
    return replace(found, marks=(points.mark_of_backup(base), *found.marks))


def marks_of(
    cluster_id: int, where: HostSelection, cluster: ClusterAccess, fetcher: DataFiles, time: float | None
) -> list[Mark]:
    """Return the marks of a cluster ID's backups, and of its shipments around any ``time``. Skip unreadable stores."""
    search = recovery_stores.search_for(cluster.inventory, where.stores)
    if time is not None:
        fetcher.stores(search.stores).load_around(search.name, time)
    listed = StoredBackups(search, fetcher)
    marks = [points.mark_of_backup(it) for it in listed.backups if parse_id(it.manifest.cluster_id) == cluster_id]
    for span in listed.spans:  # one that follows a hole restores nothing, but still dates the members' entries
        if time is not None and parse_id(span.series.cluster_id) == cluster_id:
            with contextlib.suppress(RequorumError):
                marks += points.marks_around(span, time, listed.stores.headers)
    return marks
