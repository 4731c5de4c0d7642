"""Decide whether a serving cluster continues the history in a store. Nothing is written."""

import contextlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace

from requorum.base.messages.long_lists import abridged
from requorum.features.backups.archive import resuming
from requorum.features.backups.archive.layout import Span
from requorum.features.backups.selection import Backup
from requorum.features.backups.stores.base import Denied, Store
from requorum.features.backups.timelines.history import History
from requorum.features.backups.timelines.records import Record
from requorum.reports.backup_manifest import Manifest
from requorum.survey.evidence.cluster_identity import parse_id

DRILL = "this cluster was restored as a drill"
_MAX_STALE_ENTRIES = 1000


@dataclass(frozen=True, slots=True, kw_only=True)
class Run:
    """A run that built a cluster. The ``parent`` of its record is the cluster ID that the hosts had, if any.

    ``deliberate`` is set if the operator chose its data, or the data came from a backup or was compared with them.
    ``source_urls`` are the peer URLs of the cluster that the data is from, if that ran on other hosts.
    """

    record: Record
    deliberate: bool = True
    finished: bool = True
    rolled_back: bool = False
    is_drill: bool = False
    source_urls: frozenset[str] = frozenset()

    @property
    def is_in_place(self) -> bool:
        """Whether the data is that of the cluster which was on the same hosts."""
        return not (self.source_urls or self.record.moved)


@dataclass(frozen=True, slots=True, kw_only=True)
class Live:
    """A cluster. The functions raise RequorumError.

    - ``state``: its identity and counters, which may be from before the store was read. ``refresh`` reads them again.
    - ``has_request``: whether the entry at an index has the request with an ID, or None if that cannot be read.
    - ``has_drill_token``: whether its settings show that a drill built it. They outlast the run's journal.
    """

    state: Manifest
    refresh: Callable[[], Manifest]
    has_request: Callable[[int, str], bool | None]
    runs: Sequence[Run] = ()
    has_drill_token: bool = False

    @property
    def since_drill(self) -> list[str]:
        """The cluster IDs from this one back to the drill that it was rebuilt from, or nothing if there is none."""
        ids = [self.state.cluster_id]
        for run in reversed(self.runs):
            if run.record.timeline == ids[-1] and run.is_drill:
                return ids
            if run.record.timeline == ids[-1] and run.is_in_place:
                ids.append(run.record.parent)
        return ids if self.has_drill_token else []

    @property
    def built_by(self) -> Run | None:
        """The run that built this cluster, if it is known."""
        return next((run for run in self.runs if run.record.timeline == self.state.cluster_id), None)

    @property
    def rolled_back(self) -> list[int]:
        """The IDs of the clusters that were rolled back."""
        return [parse_id(run.record.timeline) for run in self.runs if run.rolled_back]


def last_span(history: History, cluster_id: str) -> Span | None:
    """Return the span with a cluster's last archived entry, unless a backup is later."""
    backups = history.on_timeline(history.lineage.accepted(cluster_id))
    spans = history.spans_with(backups[0]) if backups else history.last_spans(cluster_id)
    later = [span for span in spans if not backups or span.last >= backups[0].manifest.index]
    return max(later, key=lambda span: (span.last, span.end.modified), default=None)


def last_request(store: Store, history: History, cluster_id: str) -> tuple[int, str] | None:
    """Return the index and ID of the last request in :func:`last_span`. Raises StoreError."""
    with contextlib.suppress(resuming.NeedsBase, Denied):
        if span := last_span(history, cluster_id):
            anchor = resuming.last_header(store, span).anchor
            return anchor.index, anchor.request_id
    return None


def divergence(history: History, live: Live, archived: tuple[int, str] | None) -> str:
    """Return why a cluster does not continue a history, or "" if it does. ``archived`` is :func:`last_request`."""
    if is_unaccepted_drill(history, live):
        return DRILL
    # Another machine may have stored a later state since the cluster was asked.
    return _compare(history, live, archived) and _compare(history, replace(live, state=live.refresh()), archived)


def is_unaccepted_drill(history: History, live: Live) -> bool:
    """Return whether a cluster is a drill that the operator has not accepted in this store."""
    accepted = map(history.lineage.accepted, live.since_drill)
    return bool(live.since_drill) and history.lineage.began.keys().isdisjoint(accepted)


def moved_to(history: History, live: Live) -> tuple[str, ...]:
    """Return the peer URLs to which a cluster has moved, or nothing unless it was replaced at other addresses."""
    later = [event.record for event in history.lineage.successors(history.lineage.accepted(live.state.cluster_id))]
    urls = later[-1].peer_urls if later and later[-1].cause != "new-cluster" else ()
    return urls if live.state.identity.peer_urls.isdisjoint(urls) else ()


def _compare(history: History, live: Live, archived: tuple[int, str] | None) -> str:
    lineage, cluster_id = history.lineage, live.state.cluster_id
    timeline = lineage.accepted(cluster_id)
    if not history.backups and not history.spans:
        return ""
    if timeline in lineage.rolled_back:
        return "the run that built this cluster was rolled back"
    if urls := moved_to(history, live):
        return f"the cluster with this ID has moved to {abridged(urls)}"
    if successors := lineage.successors(timeline):
        record = successors[-1].record
        return f"the cluster with this ID was replaced {f'by run {record.run}' if record.run else f'at {record.time}'}"
    if history.on_timeline(timeline) or history.last_spans(cluster_id):
        return _compare_with_own(history, live, archived) or _compare_with_unrecorded(history, live)
    return _compare_with_predecessor(history, live)


def _compare_with_own(history: History, live: Live, archived: tuple[int, str] | None) -> str:
    """Compare a cluster with what is stored under its own cluster ID. A wipe or a reverted disk keeps that ID."""
    ours = live.state
    manifests = [backup.manifest for backup in history.on_timeline(history.lineage.accepted(ours.cluster_id))]
    # A request's ID has the start time of the etcd that proposed it, so no other raft log has that request.
    requests = [*filter(None, [archived]), *(manifest.last_request for manifest in manifests[:1])]
    index, request_id = max(requests, default=(0, ""))
    found = live.has_request(index, request_id) if index else None
    span = last_span(history, ours.cluster_id)
    uids = {ours.kubernetes_uid, *(manifest.kubernetes_uid for manifest in manifests[:1])}
    # A UID appears when Kubernetes is installed, and disappears when namespaces are encrypted.
    if len(uids) > 1 and (all(uids) or not found):
        return "its kube-system namespace differs"
    if found and (archived or not span):
        return ""
    revision = max([span.revision if span else 0, *(manifest.revision for manifest in manifests[:1])])
    if ours.revision < revision:
        return f"that cluster reached revision {revision}, but this one is only at {ours.revision}"
    if found is False:
        return f"this cluster's WAL does not have the request that is stored as entry {index}"
    if manifests and ours.term < manifests[0].term:
        return f"that cluster reached raft term {manifests[0].term}, but this one is only at {ours.term}"
    return recorded_wipe(history, ours)  # the WAL that showed it may have been purged


def _compare_with_unrecorded(history: History, live: Live) -> str:
    """Compare a cluster with a later backup of another one, of which there is no record."""
    ours, run = live.state, live.built_by
    accepted = history.lineage.accepted(ours.cluster_id)
    for newest in history.backups[:1]:
        timeline = history.lineage.timeline_of(newest)
        if newest.manifest.cluster_id == ours.cluster_id or history.lineage.is_given_up(timeline):
            return ""
        if history.lineage.outranks(accepted, timeline):
            return ""
        # The store came back between a new cluster's base and its first shipment, and so has only that shipment.
        if run and not history.on_timeline(accepted):
            source = history.backup(run.record.fork.backup)
            if newest.manifest.cluster_id in (run.record.parent, source and source.manifest.cluster_id):
                return _compare_with_predecessor(history, live)
        if not ours.shares_addresses(newest.manifest):
            # After a rollback, a copy on other hosts may have the only backups that are left.
            is_copy = history.lineage.origin(timeline) == history.lineage.origin(accepted)
            return "" if is_copy else _other_identity(ours, newest.manifest)
        return _other_identity(ours, newest.manifest) or "it was taken after the cluster with this ID was replaced"
    return ""


def _compare_with_predecessor(history: History, live: Live) -> str:
    """Judge a cluster of whose timeline the store has no data yet."""
    ours, run = live.state, live.built_by
    if not history.backups:
        return ""
    newest = history.backups[0]
    event = history.lineage.began.get(history.lineage.accepted(ours.cluster_id))
    record = run.record if run and not event else event.record if event else None
    if record and ours.revision < record.first_revision:
        return f"the cluster with this ID began at revision {record.first_revision}, but this one is at {ours.revision}"
    # After a rollback, a copy on other hosts may have the only backups that are left.
    if event and (history.lineage.timeline_of(newest) in event.follows or not ours.shares_addresses(newest.manifest)):
        return recorded_wipe(history, ours)
    if run and (run.record.parent == newest.manifest.cluster_id or _is_from(history, live, run, newest)):
        # Repairing a wiped cluster's disks is no decision to give up the data from before the wipe.
        was_wiped = any(wipe.cluster_id == run.record.parent for wipe in history.lineage.undecided)
        return "it was wiped before it was rebuilt" if was_wiped and not run.deliberate else ""
    if reason := recorded_wipe(history, ours):
        return reason
    if history.is_given_up(newest) and any(it.rolled_back and it.record.parent == ours.cluster_id for it in live.runs):
        return ""
    # Only a restore gives data a new cluster ID. A cluster that began empty has no more revisions than entries.
    was_restored = ours.kubernetes_uid or ours.revision > 2 * ours.index + _MAX_STALE_ENTRIES
    if ours.revision < newest.manifest.revision and not ours.kubernetes_uid and ours.same_cluster(newest.manifest):
        return f"that cluster reached revision {newest.manifest.revision}, but this one is only at {ours.revision}"
    return _other_identity(ours, newest.manifest) or ("" if was_restored else "its cluster ID differs")


def _is_from(history: History, live: Live, run: Run, newest: Backup) -> bool:
    source, ours, theirs = source_of(history, run), live.state, newest.manifest
    if source and (
        run.record.moved or history.same_cluster(source, newest) or source.manifest.shares_addresses(theirs)
    ):
        return True
    # The store may have been away since the cluster moved to these addresses.
    moves = [it.record for it in live.runs if it.record.moved and not it.rolled_back and source_of(history, it)]
    moves += [it.record for it in history.lineage.successors(history.lineage.timeline_of(newest)) if it.record.moved]
    if (run.record.fork.backup or run.record.parent) and any(ours.identity.peer_urls & {*it.peer_urls} for it in moves):
        return True
    # The restored backup may be too old to have been read, and from before the cluster was replaced.
    ran_here = any(ours.shares_addresses(backup.manifest) for backup in history.backups)
    return ours.same_cluster(theirs) or (bool(run.record.fork.backup) and ran_here)


def source_of(history: History, run: Run) -> Backup | None:
    """Return the backup that a run restored, or else the latest one from the other hosts that its data is from."""
    from_there = (backup for backup in history.backups if backup.manifest.identity.peer_urls & run.source_urls)
    return history.backup(run.record.fork.backup) or next(from_there, None)


def _other_identity(ours: Manifest, theirs: Manifest) -> str:
    if ours.kubernetes_uid != theirs.kubernetes_uid:
        return "its kube-system namespace differs"
    return "" if ours.same_cluster(theirs) else "its cluster ID and members differ"


def recorded_wipe(history: History, ours: Manifest) -> str:
    """Describe the undecided wipe that is recorded for a cluster, or return ""."""
    for wipe in history.lineage.undecided:
        if (wipe.cluster_id, wipe.kubernetes_uid) == (ours.cluster_id, ours.kubernetes_uid):
            return f"this cluster was found to have diverged from it at {wipe.time}"
    return ""
