"""Decide whether a snapshot is on the disks' timeline, from which point its loss is counted, and with which doubts.

The count itself is the same for every source (see :func:`requorum.verdict.loss.baseline.compute_loss`).
"""

from dataclasses import replace

from requorum.survey.evidence.model import NO_COMPARABLE_RECORDS, BaseFit, DbEvidence, SnapshotEvidence, Survey
from requorum.verdict.cluster.view import ClusterView
from requorum.verdict.codes import Doubt, Reason
from requorum.verdict.explain import rolled_back
from requorum.verdict.loss.baseline import LossBaseline, StoreState, compute_loss, count_writes_after
from requorum.verdict.model import Loss
from requorum.verdict.recovery import backup_timelines
from requorum.verdict.recovery.backup_timelines import member_comparisons, wal_fit

_LOST_VOTE_CODES = ("rejoined", "re-bootstrapped", "copy-ahead", "leftover-ahead", "contradicts-quorum")
"""The reason codes for a disk that was wiped or reverted to an older state.

A member with such a disk may have voted twice in one raft term.
"""
NO_CHECKSUM = (
    "the file is a db copy without a checksum; if it was copied while etcd was running, it may lack most records"
)


def is_proven_base(snapshot: SnapshotEvidence, survey: Survey, cluster: ClusterView) -> bool:
    """Return whether the cluster's WAL wrote a snapshot's latest records, and no trusted db contradicts the snapshot."""
    fit = wal_fit(snapshot, survey, cluster)
    return bool(fit and fit.kind == "proven" and not _describe_record_mismatch(snapshot, survey, cluster, ahead=False))


def revision_on_disks(db: DbEvidence, fit: BaseFit | None, baseline: LossBaseline) -> int:
    """Estimate the disks' last revision, to tell whether a snapshot is ahead. Without a db, only indexes show that."""
    state = baseline.state
    beyond = max(fit.index - baseline.last_index, 0) if fit and fit.kind != "mismatch" else 0
    by_index = max(db.revision - beyond, 1)
    if not state.revision and (fit or not baseline.last_index):
        return by_index
    if db.auth_enabled and state.doubts and db.applied_index > baseline.last_index:
        return state.min_revision  # denied writes in the WALs must not hide that the snapshot is ahead
    unapplied = count_writes_after(baseline, state.index)[0]
    if beyond and fit and fit.confirmed and (unapplied or state.doubts):
        return min(by_index, state.revision + unapplied)  # nor must entries that may have written nothing
    return state.revision + unapplied


def find_mismatch(
    snapshot: SnapshotEvidence,
    db: DbEvidence,
    survey: Survey,
    cluster: ClusterView,
    baseline: LossBaseline,
    shared_revision: int,
) -> Doubt | None:
    """Return evidence that a snapshot is from a different timeline than the usable data, or None."""
    if conflict := backup_timelines.find_conflict(snapshot, survey, cluster):
        return conflict
    fit = wal_fit(snapshot, survey, cluster)
    text = _describe_record_mismatch(
        snapshot, survey, cluster, ahead=db.revision > revision_on_disks(db, fit, baseline)
    )
    text = text or _describe_index_mismatch(db, baseline, shared_revision)
    # A snapshot of an earlier or later incarnation does not fit the WAL either, but it may share the data.
    related = shared_revision >= min(db.revision, baseline.state.revision)
    if (
        not text
        and fit
        and fit.kind == "mismatch"
        and not related
        and not rolled_back.records_of(survey, snapshot.path)
    ):
        text = f"the snapshot may be from another incarnation of the cluster: {fit.why}"
    return Reason("snapshot-other-incarnation", text) if text else None


def possible_double_voter(db: DbEvidence, survey: Survey, cluster: ClusterView, baseline: LossBaseline) -> str:
    """Return the name of a member that may have voted twice in one term, or an empty string.

    This is checked only if the snapshot is newer than every trusted db. Such a snapshot is matched to the WALs by index
    and term alone, which assumes one leader per term. A member whose disk was wiped or reverted to an older state can
    break that assumption.
    """
    applied = [
        member.sound_db.revision
        for member in cluster.counted
        if member.sound_db and member.name not in cluster.diverged
    ]
    if not survey.verified or baseline.wal is None or db.revision <= max(applied, default=1):
        return ""
    return min(
        (name for name, reason in cluster.wal_checks.excluded.items() if reason.code in _LOST_VOTE_CODES), default=""
    )


def _describe_record_mismatch(snapshot: SnapshotEvidence, survey: Survey, cluster: ClusterView, *, ahead: bool) -> str:
    """Return a message if a snapshot's records contradict the members' dbs, or else an empty string.

    Revisions alone prove nothing, because a re-bootstrapped cluster reuses them. Dbs that failed a consistency check
    may themselves be wrong, so a mismatch with one is ignored unless the snapshot is ``ahead`` of the disks.
    """
    comparisons = member_comparisons(snapshot, survey, cluster)
    # A match with a lagging db says nothing about later revisions.
    agreed = [comparison.up_to for comparison in comparisons if comparison.agreed]
    comparisons = [comparison for comparison in comparisons if comparison.up_to > max(agreed, default=-1)]
    if agreed or not ahead:
        doubtful = cluster.db_checks.contradicted
        comparisons = [
            comparison
            for comparison in comparisons
            if not any(result.member in doubtful for result in comparison.stands)
        ]
    if not comparisons:
        return ""
    if any(result.value == NO_COMPARABLE_RECORDS for result in comparisons[0].stands):
        if agreed or ((fit := wal_fit(snapshot, survey, cluster)) and fit.kind == "proven"):
            return ""
        return (
            "the snapshot may be incomplete or from another incarnation of the cluster: it has too little in "
            "common with the members' dbs to be compared"
        )
    return (
        f"the snapshot is from another incarnation of the cluster (a different history): {comparisons[0].what} "
        "differ from those on the disks"
    )


def _describe_index_mismatch(db: DbEvidence, baseline: LossBaseline, shared_revision: int) -> str:
    """Check a snapshot's index, term and revision against the WALs, and describe any mismatch.

    Return an empty string if none is found. ``shared_revision`` is the last revision at which the snapshot was compared
    with a db. The check applies only if the snapshot is newer than that.
    """
    point, term_ranges = baseline.state, baseline.wal.runs if baseline.wal else ()
    if not 0 < shared_revision < db.revision <= point.revision or point.doubts:
        return ""
    if db.revision < point.revision and db.applied_index >= point.index:
        return (
            "the snapshot is from another incarnation of the cluster: it has a lower revision than the disks, "
            "although its raft index is the same or higher"
        )
    if db.applied_index > baseline.last_index:
        return (
            "the snapshot may be from another incarnation of the cluster: it has the same revision as the "
            "disks, but its index is past the end of their WALs"
        )
    if any(
        entries.first <= db.consistent_index <= entries.last and 0 < db.term != entries.term for entries in term_ranges
    ):
        return (
            "the snapshot is from another incarnation of the cluster: the snapshot and the WALs disagree on "
            f"the term of entry {db.consistent_index}"
        )
    return ""


def snapshot_loss(db: DbEvidence, fit: BaseFit | None, baseline: LossBaseline, shared_revision: int) -> Loss:
    """Return the loss of restoring a snapshot that matches the disks up to ``shared_revision``.

    The snapshot's index may be from another incarnation of the cluster, so it is used only if ``fit`` confirms it.

    A snapshot that is ahead of the disks loses at most their writes after the last revision known to be shared. If
    nothing could be compared, all of them count.
    """
    newest, state = baseline.state, StoreState(index=0, revision=db.revision, doubts=())
    if not (newest.revision or baseline.last_index):
        text = f"no disk is left to show what was written after the snapshot (revision {db.revision})"
        return Loss.unknown(Reason("no-disk", text))
    if fit and (fit.kind == "proven" or (fit.confirmed and shared_revision < db.revision)):
        return add_fit_doubt(compute_loss(replace(state, index=fit.index), fit.index, baseline), fit)
    if 0 < newest.revision < db.revision and shared_revision > 1:
        loss = compute_loss(replace(state, revision=shared_revision), newest.index - 1, baseline)
        return replace(loss, exact=loss.exact and not loss.at_most)
    if newest.revision:
        return compute_loss(state, min(0, newest.index - 1), baseline)
    if baseline.wal and baseline.wal.restored_at != 0 and (fit or baseline.wal.restored_at):
        # The cluster may have been restored from data that neither the WAL nor the snapshot contains.
        text = "no db is left, and the WAL does not show how many writes followed the snapshot"
        return Loss.unknown(Reason("snapshot-other-incarnation", text))
    text = "no db is left to compare the snapshot with, so every write in the WALs is assumed to be lost"
    return compute_loss(replace(state, doubts=(text,)), 0, baseline)


def add_fit_doubt(loss: Loss, fit: BaseFit | None) -> Loss:
    """Mark a loss as unproven if it relies on indirect evidence that a db and a WAL share a timeline."""
    if fit is None or fit.kind == "proven":
        return loss
    text = f"the db and the WAL have too few records in common to prove that they share a history, although {fit.why}"
    return replace(loss, exact=False).doubted(Reason("replay-unproven", text))


def add_checksum_doubt(loss: Loss) -> Loss:
    """Mark a loss as unproven because the base may be an inconsistent copy of a db."""
    return replace(loss, why=(*loss.why, NO_CHECKSUM)).doubted(Reason("snapshot-no-checksum", NO_CHECKSUM))


def may_be_torn(snapshot: SnapshotEvidence, survey: Survey, cluster: ClusterView) -> bool:
    """Return whether a snapshot may be an inconsistent copy of a db that was in use.

    Pages copied at different times can form a valid tree that lacks most records. A file is trusted if it has a
    checksum, was found next to a data dir, or matches a member's db.
    """
    db = snapshot.readable_db
    has_checksum = db is not None and db.known_checked is not None and db.known_checked.trailer
    matches_member = any(comparison.agreed for comparison in member_comparisons(snapshot, survey, cluster))
    scans = [member.known_around for member in survey.members if member.known_around]
    nearby = [f"{item.path}/" for scan in scans for items in (scan.files, scan.folders, scan.runs) for item in items]
    is_nearby = snapshot.found and f"{snapshot.path}/".startswith(tuple(nearby))
    return survey.verified and not has_checksum and not is_nearby and not matches_member
