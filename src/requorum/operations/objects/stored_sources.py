"""Fetch a stored backup. The cluster's hosts are contacted only if they hold a store."""

import re
from dataclasses import replace

from requorum.backups.identity import parse_id
from requorum.datafiles.files import DataFiles
from requorum.etcdfiles.mvcc.dbfile import DbFacts
from requorum.evidence.stores import BACKUP_NAME
from requorum.history import sources
from requorum.history.sources import Files
from requorum.hosts.connection import LocalConnection
from requorum.operations import recovery_stores
from requorum.operations.hosts import ClusterAccess, HostSelection
from requorum.run import backup_names
from requorum.survey.snapshots.stored import StoredBackups

NAME = BACKUP_NAME
UNMISTAKABLE = re.compile(r"latest|\d{8}T.*")
"""The names of backups that are not worth looking for among the members."""


def fetch(source: str, where: HostSelection, cluster: ClusterAccess | None, fetcher: DataFiles) -> Files:
    """Download ``[NAME/]latest`` or ``[NAME/]ID``. Raises UsageError unless that selects one backup."""
    search = recovery_stores.search_to_name(cluster.inventory if cluster else None, where.stores, where.cluster)
    named = backup_names.resolve(fetcher, search, source)
    found = sources.from_backup(fetcher, LocalConnection(), named.path)
    return replace(found, label=f"backup {named.path}", problems=tuple(caveat.text for caveat in named.caveats))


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
