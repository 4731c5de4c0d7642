"""Decide from a store's newest backups whether a cluster may add one."""

import contextlib
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from requorum.backups import catalog, selection
from requorum.backups.archive import layout
from requorum.backups.manifest import Manifest
from requorum.backups.stores.base import Store
from requorum.errors import Refused, RequorumError
from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.system import files
from requorum.messages.hint import Hint
from requorum.messages.suggestion import suggest
from requorum.operations.backup import describe
from requorum.operations.backup.members import Member
from requorum.runtime.state import state_directory

if TYPE_CHECKING:
    from requorum.procedures.model import Plan


def require_own(
    store: Store, ours: Manifest, source: Member, *, running: bool = True, new_cluster: bool = False
) -> str:
    """Return the ``reset_time`` for a new backup in this store. Raises StoreError.

    Unless ``new_cluster`` is set, raises Refused if the newest backup under this name is of another cluster.
    """
    listed = store.objects(ours.cluster)
    backups = selection.load_recent(catalog.entries_in(store, listed))
    if not backups:
        return ""
    # The order by revision would put a wiped cluster's backups first, unless the reset was recorded.
    newest, last_added = backups[0].manifest, max(backups, key=lambda backup: backup.stored)
    if last_added.time_confirmed:
        newest = last_added.manifest
    span = layout.span_after(newest, layout.spans_of(layout.pieces_in(listed)))
    if running and span and span.end.modified >= last_added.stored:  # a wiped cluster can pass an old backup quickly
        newest = replace(newest, revision=max(newest.revision, span.revision))
    if running and not _continues(ours, newest):  # another machine may have finished a backup since ours began
        ours = replace(ours, revision=describe.catch_up(source)[0])
    if _continues(ours, newest):
        went_back = ours.revision < newest.revision and ours.cluster_id != newest.cluster_id
        return ours.time if went_back and _was_restored(store, ours, newest, source) else newest.reset_time
    if new_cluster or _was_restored(store, ours, newest, source):
        return ours.time
    if ours.kubernetes_uid != newest.kubernetes_uid:
        reason = "its kube-system namespace differs"
    elif ours.same_cluster(newest):
        reason = f"that cluster reached revision {newest.revision}, but this one is only at {ours.revision}"
    else:
        reason = "its cluster ID and members differ"
    raise Refused(
        f"{store.url}: the newest backup of {ours.cluster}, {newest.id}, seems to be of another cluster: {reason}",
        code="store-other-cluster",
        hint=Hint(
            "if two clusters share the store, give each its own `backups.name` in the inventory; if this "
            "cluster lost its data, run ",
            suggest("restore", "latest").when("if the cluster lost its data"),
            "; if it replaces the old one, run ",
            suggest("backup", "create", "--new-cluster").when("if the cluster replaces the old one"),
            " once",
        ),
    )


def _continues(ours: Manifest, earlier: Manifest) -> bool:
    """Compare identities. A wiped cluster gets the same IDs again, so without Kubernetes only its revision tells."""
    return ours.same_cluster(earlier) and (bool(ours.kubernetes_uid) or ours.revision >= earlier.revision)


def _was_restored(store: Store, ours: Manifest, newest: Manifest, source: Member) -> bool:
    """Return whether a run built the live cluster from the disks or a backup of the cluster in ``newest``.

    The same holds in reverse if a rollback has brought back the cluster that a run replaced.
    """
    from requorum.run.state.own_restores import built_cluster_id  # slow to import, and rarely needed

    for plan in _plans(source):
        built = built_cluster_id(plan)
        if plan.source and plan.cluster_id == source.cluster_id != built and f"{built:x}" == newest.cluster_id:
            return True
        if not plan.source or built != source.cluster_id or ours.cluster_id == newest.cluster_id:
            continue
        if f"{plan.cluster_id:x}" == newest.cluster_id:
            return True
        used = [entry for entry in catalog.list_entries(store, ours.cluster) if entry.id in plan.source.db]
        if any(backup.manifest and backup.manifest.same_cluster(newest) for backup in catalog.load_all(used)):
            return True
    return False


def _plans(source: Member) -> Iterator["Plan"]:
    """Yield the plans that are stored on this machine and on the source's host."""
    from requorum.evidence import codec  # these are slow to import, and rarely needed
    from requorum.procedures.model import Plan

    data_dir = source.client.config.data_dir.rstrip("/")
    places: list[tuple[Connection, Path]] = [
        (LocalConnection(), state_directory() / name) for name in ("runs", "records")
    ]
    places += [(source.client.host, Path(f"{data_dir}{separator}.requorum")) for separator in ("", "/")]
    for host, directory in places:
        with contextlib.suppress(RequorumError, OSError):
            for run in host.call(files.list_dir, directory):
                with contextlib.suppress(RequorumError, OSError):
                    yield codec.decode(host.call(files.read_file, directory / run / "plan.json"), Plan)
