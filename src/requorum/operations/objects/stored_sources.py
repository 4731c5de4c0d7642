"""Fetch a stored backup. The cluster's hosts are contacted only if they hold a store."""

import re
from dataclasses import replace

from requorum.abridge import abridged
from requorum.backups import selection
from requorum.errors import UsageError
from requorum.evidence.store_search import StoreSearch
from requorum.history.fetching import Fetcher, Files
from requorum.hosts.connection import LocalConnection
from requorum.operations import recovery_stores
from requorum.operations.hosts import ClusterAccess, HostSelection
from requorum.survey.snapshots import store_access, stored

NAME = re.compile(r"(\w[\w.-]*/)?(latest|[0-9a-f][0-9a-fTZ-]*)")
UNMISTAKABLE = re.compile(r"latest|\d{8}T.*")
"""The names of backups that are not worth looking for among the members."""


def fetch(source: str, where: HostSelection, cluster: ClusterAccess | None, fetcher: Fetcher) -> Files:
    """Download ``[NAME/]latest`` or ``[NAME/]ID``. Raises UsageError unless that selects one backup."""
    configured = cluster.inventory.backups.stores if cluster else ()
    settings = recovery_stores.named(configured, where.stores) or recovery_stores.known(configured, ())
    connections = cluster.connections if cluster else None
    stores = store_access.Stores(settings, connections)
    name, _, wanted = source.rpartition("/")
    name = name or (cluster.inventory.backup_name if cluster else where.cluster)
    paths = []
    problems = [cluster.inventory.backups.problem] if cluster and cluster.inventory.backups.problem else []
    for candidate in [name] if name else sorted({path.partition("/")[0] for path in stores.all_paths()}):
        listed = stored.StoredBackups(StoreSearch(name=candidate, stores=settings), connections)
        if wanted != selection.LATEST:
            paths += sorted(path for path in listed.paths if selection.matches(path.partition("/")[2], wanted))
        elif newest := next((backup for backup in listed.backups if backup.usable), None):
            paths.append(stored.path_of(newest))
            problems += selection.doubts(listed.backups)
            problems += [f"{item.subject} was skipped: {item.text}" for item in listed.without_manifest(paths[-1])]
    problems += [f"cannot read {store.subject}: {store.text}" for store in stores.failures]
    if len(paths) > 1:
        raise UsageError(f"{source} matches {len(paths)} backups ({abridged(paths)})", hint="name one in full")
    if not paths:
        hint = "run `requorum backup list` to see the backups, or add `--store URL` to look elsewhere"
        if source.isdigit():
            hint += "; a revision is not a source, but `requorum history live` lists the changes by revision"
        raise UsageError(
            "; ".join([f"{source}: no such file on this machine, and no such backup", *problems]),
            hint=hint,
        )
    return replace(fetcher.backup(LocalConnection(), paths[0]), label=f"backup {paths[0]}", problems=tuple(problems))
