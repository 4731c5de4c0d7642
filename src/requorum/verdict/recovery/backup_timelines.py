"""Relate snapshots to the disks and to each other, so that they are ranked by timeline and not by revision."""

from collections.abc import Collection, Sequence
from dataclasses import replace

from requorum.base.messages.phrases import format_duration
from requorum.survey.evidence import backup_order, revision_bumps
from requorum.survey.evidence.backup_order import db_of
from requorum.survey.evidence.model import BaseFit, Comparison, SnapshotEvidence, SnapshotTimeline, Survey
from requorum.verdict.cluster.view import ClusterView
from requorum.verdict.codes import Doubt, Reason
from requorum.verdict.model import Source

MAX_STARTUP_ENTRIES = 16
"""An allowance for the elections and announcements with which a restored cluster starts."""


def wal_fit(snapshot: SnapshotEvidence, survey: Survey, cluster: ClusterView) -> BaseFit | None:
    """Return the comparison of a snapshot with the cluster's WAL, or None if the survey did not make it."""
    members = (*filter(None, [cluster.head]), *cluster.counted) if snapshot.sound_db else ()
    return next(filter(None, (survey.fit_of(snapshot.name, member.name) for member in members)), None)


def member_comparisons(snapshot: SnapshotEvidence, survey: Survey, cluster: ClusterView) -> list[Comparison]:
    """Return the comparisons between a snapshot and this cluster's members, excluding members whose data diverged."""
    names = {snapshot.name, *(member.name for member in cluster.counted)} - set(cluster.diverged)
    comparisons = [
        replace(comparison, stands=tuple(result for result in comparison.stands if result.member in names))
        for comparison in survey.compared
        if any(result.member == snapshot.name for result in comparison.stands)
    ]
    return [comparison for comparison in comparisons if len(comparison.stands) > 1]


def shared_revision(snapshot: SnapshotEvidence, survey: Survey, cluster: ClusterView) -> int:
    """Return the revision up to which a snapshot is known to match the disks, directly or through another snapshot."""
    own = _timeline_of(snapshot, survey)
    revisions = [_matched_revision(snapshot, survey, cluster)]
    fit = wal_fit(snapshot, survey, cluster)
    compacted = own and db_of(_snapshots_of(own, survey)[0]).compact_revision > db_of(snapshot).revision
    if compacted and fit and fit.kind == "mismatch":
        return revisions[0]  # it may have been grouped by its header alone, which counts for less than the WAL
    for timeline in survey.snapshot_timelines if own else ():
        matched = _timeline_revision(timeline, survey, cluster)
        revisions.append(min(matched, own.shared_revision) if own and timeline is not own else matched)
    return min(max(revisions), db_of(snapshot).revision)


def find_conflict(snapshot: SnapshotEvidence, survey: Survey, cluster: ClusterView) -> Doubt | None:
    """Return a reason to distrust a snapshot if another snapshot shows that the cluster took a different path.

    A timeline counts as abandoned only if another one shows a later restore, and the dates or the disks agree.
    """
    if later_restore := _find_later_restore(snapshot, survey, cluster):
        return later_restore
    own = _timeline_of(snapshot, survey)
    if own is None or db_of(snapshot).revision <= own.shared_revision or _is_on_disks(own, survey, cluster):
        return None
    tip, conflict = _snapshots_of(own, survey)[0], None
    for timeline in survey.snapshot_timelines:
        if not _snapshots_of(timeline, survey):
            continue
        other, on_disks = _snapshots_of(timeline, survey)[0], _is_on_disks(timeline, survey, cluster)
        if timeline is own or not (on_disks or _peer_urls(other) & _peer_urls(tip)):
            continue
        unique = [item for item in _snapshots_of(timeline, survey) if db_of(item).revision > timeline.shared_revision]
        is_later = any(backup_order.is_newer(item, tip) for item in (other, *unique)) or (
            on_disks and not backup_order.is_newer(tip, other)
        )
        if is_later and backup_order.was_restored_since(db_of(other), db_of(tip)):
            return Reason(
                "snapshot-superseded",
                f"the snapshot appears to predate a restore, and {other.path} to follow it; that restore may have "
                f"discarded the snapshot's writes after revision {own.shared_revision}",
            )
        if on_disks:
            conflict = (
                f"the snapshot may be from another incarnation of the cluster: after revision {own.shared_revision}, "
                f"it cannot be matched with {other.path}, which matches the disks"
            )
    return Reason("snapshot-other-incarnation", conflict) if conflict else None


def _find_later_restore(snapshot: SnapshotEvidence, survey: Survey, cluster: ClusterView) -> Doubt | None:
    """Return a reason to distrust a snapshot if one with a lower revision was taken after a restore that undid it.

    Until that cluster's first write, its snapshot looks like an earlier state of the abandoned one. Only the member
    IDs, the index and the dates tell them apart, so those count for more than the revision.
    """
    own, db = _timeline_of(snapshot, survey), db_of(snapshot)
    if not own:
        return None
    current_ids = {member.known_log.member_id for member in cluster.counted if member.known_log}
    is_current = any(peer.id in current_ids for peer in db.peers)
    for other in _snapshots_of(own, survey):
        other_db = db_of(other)
        if other_db.revision >= db.revision or not _peer_urls(other) & _peer_urls(snapshot):
            continue
        if _matched_revision(snapshot, survey, cluster) > other_db.revision:
            continue  # the disks have some of its later writes
        other_is_current = any(peer.id in current_ids for peer in other_db.peers)
        replaced_members = other_is_current and not is_current
        restored = replaced_members or (other_is_current == is_current and _looks_just_restored(other, snapshot))
        if restored and backup_order.is_newer(other, snapshot):
            return Reason(
                "snapshot-superseded",
                f"the snapshot appears to predate a restore, and {other.path} to follow it; that restore may have "
                f"discarded the snapshot's writes after revision {other_db.revision}",
            )
        if replaced_members:
            return Reason(
                "snapshot-other-incarnation",
                f"the snapshot may be from another incarnation of the cluster: it lacks the member IDs of the WAL, "
                f"which {other.path} has",
            )
    return None


def _looks_just_restored(lower: SnapshotEvidence, higher: SnapshotEvidence) -> bool:
    """Return whether a snapshot that ``higher`` contains is more likely from after a restore than an earlier backup.

    Any backup of a cluster that was once restored shows that restore more than a later db does, and copying it gives it
    a new date. So it also needs other member IDs, hardly any entries, or a date from its manifest.
    """
    db, higher_db = db_of(lower), db_of(higher)
    other_ids = {peer.id for peer in db.peers}.isdisjoint(peer.id for peer in higher_db.peers)
    fresh = db.consistent_index <= len(db.peers) + MAX_STARTUP_ENTRIES
    return backup_order.was_restored_since(db, higher_db) and (
        other_ids or fresh or lower.data_origin == "stored-backup"
    )


def find_rivals(survey: Survey, cluster: ClusterView, base: str, trusted: Collection[str]) -> list[SnapshotTimeline]:
    """Return the conflicting timelines of ``trusted`` snapshots, if ``base`` is on one and the disks do not confirm it."""
    rivals = [timeline for timeline in survey.snapshot_timelines if _has_own_writes(timeline, survey, trusted)]
    own = next((timeline for timeline in rivals if base in timeline.snapshots), None)
    if len(rivals) < 2 or own is None or _is_on_disks(own, survey, cluster):
        return []
    return rivals


def describe_choice(survey: Survey, cluster: ClusterView, sources: Sequence[Source]) -> str:
    """Describe the candidates if the best source is one of several conflicting snapshots. Otherwise return ""."""
    trusted = {source.base for source in sources if not source.last_resort}
    rivals = find_rivals(survey, cluster, sources[0].base, trusted) if sources else []
    if not rivals:
        return ""
    return "the snapshots may be from different timelines: " + "; ".join(_describe(rival, survey) for rival in rivals)


def likely_abandoned(survey: Survey) -> set[str]:
    """Return the snapshots of each timeline that another has probably replaced. This only orders an operator's choices."""
    groups = [snapshots for timeline in survey.snapshot_timelines if (snapshots := _snapshots_of(timeline, survey))]
    return {
        snapshot.name
        for group in groups
        if any(backup_order.replaces(other[0], group[0]) for other in groups)
        for snapshot in group
    }


def _has_own_writes(timeline: SnapshotTimeline, survey: Survey, among: Collection[str]) -> bool:
    return any(
        snapshot.name in among and db_of(snapshot).revision > timeline.shared_revision
        for snapshot in _snapshots_of(timeline, survey)
    )


def _describe(timeline: SnapshotTimeline, survey: Survey) -> str:
    tip = _snapshots_of(timeline, survey)[0]
    then, now = backup_order.date_of(tip), backup_order.parse_time(survey.at)
    age = f"dated {then:%Y-%m-%d}" if then else "undated"
    age += f", {format_duration((now - then).total_seconds())} old" if then and now and then <= now else ""
    writes = revision_bumps.format_max_writes(db_of(tip).revision - timeline.shared_revision)
    keys = f", to keys such as {', '.join(timeline.examples)}" if timeline.examples else ""
    return f"{tip.name} ({age}) has {writes} of its own after revision {timeline.shared_revision}{keys}"


def _matched_revision(snapshot: SnapshotEvidence, survey: Survey, cluster: ClusterView) -> int:
    """Return the revision up to which a snapshot was found to match the WAL or a member's db, or 0."""
    fit = wal_fit(snapshot, survey, cluster)
    if fit and fit.kind == "proven":
        return db_of(snapshot).revision
    comparisons = member_comparisons(snapshot, survey, cluster)
    return max((comparison.records_up_to for comparison in comparisons if comparison.agreed), default=0)


def _timeline_revision(timeline: SnapshotTimeline, survey: Survey, cluster: ClusterView) -> int:
    return max((_matched_revision(other, survey, cluster) for other in _snapshots_of(timeline, survey)), default=0)


def _is_on_disks(timeline: SnapshotTimeline, survey: Survey, cluster: ClusterView) -> bool:
    """Return whether the disks have writes of this timeline that no other timeline of snapshots is known to have."""
    matched = _timeline_revision(timeline, survey, cluster)
    return matched > timeline.shared_revision and not any(
        _timeline_revision(other, survey, cluster) >= matched
        or _may_fork_later(other, timeline, matched, survey, cluster)
        for other in survey.snapshot_timelines
        if other is not timeline
    )


def _may_fork_later(
    other: SnapshotTimeline, timeline: SnapshotTimeline, revision: int, survey: Survey, cluster: ClusterView
) -> bool:
    """Return whether ``other`` shows a later restore, and only compaction keeps it from matching up to ``revision``."""
    tip = db_of(_snapshots_of(timeline, survey)[0])
    return any(
        db_of(snapshot).compact_revision > revision
        and backup_order.was_restored_since(db_of(snapshot), tip)
        and not ((fit := wal_fit(snapshot, survey, cluster)) and fit.kind == "mismatch")
        for snapshot in _snapshots_of(other, survey)[-1:]
    )


def _timeline_of(snapshot: SnapshotEvidence, survey: Survey) -> SnapshotTimeline | None:
    return next((timeline for timeline in survey.snapshot_timelines if snapshot.name in timeline.snapshots), None)


def _snapshots_of(timeline: SnapshotTimeline, survey: Survey) -> list[SnapshotEvidence]:
    sound = {snapshot.name: snapshot for snapshot in survey.snapshots if snapshot.sound_db}
    return [sound[name] for name in timeline.snapshots if name in sound]


def _peer_urls(snapshot: SnapshotEvidence) -> set[str]:
    return {url for peer in db_of(snapshot).peers for url in peer.peer_urls}
