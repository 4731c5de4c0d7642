"""Fetch a stored backup. The cluster's hosts are contacted only if they hold a store."""

import re
from dataclasses import dataclass, replace
from pathlib import Path

from requorum.backups.identity import parse_id
from requorum.backups.manifest import format_time
from requorum.backups.selection import LATEST
from requorum.datafiles.files import DataFiles
from requorum.errors import RequorumError, UsageError
from requorum.etcdfiles.mvcc.dbfile import DbFacts
from requorum.evidence.store_search import StoreSearch
from requorum.evidence.stores import BACKUP_NAME, archive_path, cluster_in
from requorum.history import reading
from requorum.history.reading import Files
from requorum.hosts.connection import LocalConnection
from requorum.operations import recovery_stores
from requorum.operations.hosts import ClusterAccess, HostSelection
from requorum.run import archive_points, backup_names
from requorum.run.archive_points import Chosen
from requorum.survey.snapshots import stored
from requorum.survey.snapshots.stored import StoredBackups

NAME = BACKUP_NAME
UNMISTAKABLE = re.compile(r"latest|\d{8}T.*")
"""The names of backups that are not worth looking for among the members."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Reach:
    """What a query needs of the past: the state at a Unix ``time`` or at a ``revision``, or the changes ``since``.

    With ``required``, it is an error if the WAL archive does not cover ``time``.
    """

    time: float | None = None
    revision: int | None = None
    since: float | None = None
    required: bool = False


NEWEST = Reach()


def fetch(
    source: str, where: HostSelection, cluster: ClusterAccess | None, fetcher: DataFiles, reach: Reach = NEWEST
) -> Files:
    """Download ``[NAME/]latest`` or ``[NAME/]ID``. Raises UsageError unless that selects one backup.

    ``latest`` includes the WAL archive. If ``reach`` is in the past, an earlier backup of its cluster is used.
    """
    search = recovery_stores.search_to_name(cluster.inventory if cluster else None, where.stores, where.cluster)
    name, _, wanted = source.rpartition("/")
    if wanted == LATEST and (chosen := _in_the_past(replace(search, name=name or search.name), fetcher, reach)):
        return _with_archive(chosen, fetcher, exact=reach.time is not None)
    named = backup_names.resolve(fetcher, search, source)
    listed = StoredBackups(replace(search, name=cluster_in(named.path)), fetcher)
    if wanted == LATEST and (chosen := archive_points.end_after(listed, named.path)):
        found = _with_archive(chosen, fetcher)
        if (time := reach.time or reach.since) is not None:
            text = f"only the newest backup and the entries after it are read, because the WAL archive lacks {format_time(time)}"
            advice = f"read another part with `{LATEST}@TIME`"
            where.tell(f"note: {text}; {archive_points.coverage(listed)}; {advice}")
    else:
        found = replace(reading.files_of_backup(fetcher, LocalConnection(), named.path), label=f"backup {named.path}")
    return replace(found, problems=(*found.problems, *(caveat.text for caveat in named.caveats)))


def _in_the_past(search: StoreSearch, fetcher: DataFiles, reach: Reach) -> Chosen | None:
    """Return the part of the WAL archive that covers ``reach``, or None to use the newest backup."""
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
    ours = [backup for backup in listed.backups if backup.manifest.same_cluster(listed.backups[0].manifest)]
    if time is None:
        return archive_points.around_revision(listed, ours, reach.revision or 0)
    chosen = archive_points.at_time(listed, ours, time)
    if reach.time is None:
        if not (chosen and (end := archive_points.end_after(listed, chosen.backup))):
            return None
        newest = stored.path_of(ours[0])
        if listed.span_after(newest) is listed.span_after(end.backup):
            return end
        return replace(end, hole=end.hole or f"later changes follow the backup {newest}; omit the time to read those")
    if chosen is None and reach.required:
        raise UsageError(
            f"the WAL archive does not cover {format_time(time)}",
            hint=archive_points.coverage(listed) or "there is none; run `requorum backup list` to see the backups",
        )
    return chosen


def _with_archive(chosen: Chosen, fetcher: DataFiles, *, exact: bool = False) -> Files:
    found = reading.files_of_backup(fetcher, LocalConnection(), chosen.backup)
    path = archive_path(chosen.backup, chosen.index)
    content = fetcher.contents(LocalConnection(), path)[path]
    archived = content.archived
    assert archived
    problem = archived.problem or chosen.hole
    if exact and archived.last < chosen.index:
        raise RequorumError(
            f"cannot reach entry {chosen.index} of the WAL archive: {problem}", hint="choose an earlier time"
        )
    return replace(
        found,
        label=f"backup {chosen.backup} and the WAL archive",
        wal_dir=Path(content.layout.wal_dir) if content.has_wal else None,
        problems=(f"the WAL archive ends at entry {archived.last}: {problem}",) if problem else (),
        shipped=tuple((header.revision, header.complete_at, header.read_at) for header in archived.headers),
        note=chosen.note,
    )


def times_of(
    cluster_id: int, db: DbFacts, where: HostSelection, cluster: ClusterAccess, fetcher: DataFiles
) -> list[tuple[int, float]]:
    """Return the revision and the start time of each backup that ``db`` continues. Unreadable stores are skipped."""
    found = []
    for backup in StoredBackups(recovery_stores.search_for(cluster.inventory, where.stores), fetcher).backups:
        manifest = backup.manifest
        # A manual restore can keep the cluster ID, but it resets the index. An entry adds at most one revision.
        is_continued = 0 <= db.revision - manifest.revision <= db.consistent_index - manifest.index
        if parse_id(manifest.cluster_id) == cluster_id and is_continued:
            found.append((manifest.revision, backup.taken))
    return found
