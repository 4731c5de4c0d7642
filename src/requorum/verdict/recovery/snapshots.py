"""Evaluate snapshots as rebuild sources: check that they belong to this cluster, and compute their loss."""

from dataclasses import replace

from requorum.evidence import revision_bumps
from requorum.evidence.model import NO_COMPARABLE_RECORDS, BaseFit, DbEvidence, SnapshotEvidence, Survey
from requorum.evidence.wal_timeline import list_timelines
from requorum.grammar import format_count
from requorum.verdict.cluster.view import ClusterView
from requorum.verdict.codes import Doubt, Reason
from requorum.verdict.explain import rolled_back
from requorum.verdict.loss.baseline import LossBaseline, StoreState, compute_loss, count_writes_after
from requorum.verdict.loss.divergent_writes import DivergentWrites
from requorum.verdict.model import Finding, Level, Loss, Source
from requorum.verdict.recovery import backup_timelines
from requorum.verdict.recovery.backup_timelines import member_comparisons, wal_fit
from requorum.verdict.recovery.revision_bump import FALLBACK_BUMP, bump_for

TEMPORARY_MEMBER_NAME = "requorum-workbench"
"""The name of the only member listed in a snapshot that requorum built."""
NO_CHECKSUM = (
    "the file is a db copy without a checksum; if it was copied while etcd was running, it may lack most records"
)
BAD_CHECKSUM = "the snapshot's checksum is wrong; all records are readable, but some values may be corrupt"
_LOST_VOTE_CODES = ("rejoined", "re-bootstrapped", "copy-ahead", "leftover-ahead", "contradicts-quorum")
"""The reason codes for a disk that was wiped or reverted to an older state.

A member with such a disk may have voted twice in one raft term.
"""


def evaluate_snapshots(
    survey: Survey, baseline: LossBaseline, cluster: ClusterView, findings: list[Finding]
) -> tuple[int, int, int, list[Source]]:
    """Evaluate the survey's snapshots, append any problems to ``findings``, and return four values in this order.

    - The number of revisions by which the newest snapshot is ahead of every disk.
    - The number of writes in that snapshot that may be missing from the disks. Revisions that the disks have only in
      their WALs are counted too, because they cannot be compared with the snapshot.
    - The number of possibly missing writes in the snapshots that are not ahead of the disks.
    - The usable snapshots, as recovery sources.
    """
    ahead, lacking, unconfirmed, sources = 0, 0, 0, []
    for snapshot in survey.snapshots:
        db = _usable_db(snapshot, survey, cluster, findings)
        if db is None:
            continue
        if not db.sound:
            unknown = Loss.unknown(Reason("snapshot-bad-checksum", BAD_CHECKSUM))
            source = _snapshot_source(snapshot, db, unknown, FALLBACK_BUMP)
            sources.append(replace(source, saved_snapshot=False, last_resort=True))
            continue
        fit = wal_fit(snapshot, survey, cluster)
        findings += _replay_findings(snapshot, fit, survey, baseline)
        disk_revision = _disk_revision(db, fit, baseline)
        lead = db.revision - disk_revision
        shared_revision = backup_timelines.shared_revision(snapshot, survey, cluster)
        if not survey.verified and any(member.sound_db for member in cluster.counted):
            shared_revision = baseline.state.revision  # a quick survey compares no dbs, and assumes that they match
        records = rolled_back.records_of(survey, snapshot.path)
        run = records[0].run if records else ""
        if mismatch := _find_mismatch(snapshot, db, survey, cluster, baseline, shared_revision):
            findings.append(_mismatch_finding(snapshot, mismatch, run, ahead=lead > 0))
            unknown = Loss.unknown(Reason(mismatch.code, findings[-1].text))
            sources.append(replace(_snapshot_source(snapshot, db, unknown, FALLBACK_BUMP), last_resort=True))
            continue
        if lead > 0:
            revisions = format_count(lead, "revision")
            findings.append(
                _ahead_finding(
                    snapshot,
                    f"up to {revisions}" if not 0 < baseline.state.revision <= disk_revision else revisions,
                    run,
                )
            )
            ahead = max(ahead, lead)
            shared = shared_revision or (1 if survey.verified else disk_revision)  # an empty store is at revision 1
            lacking = max(lacking, revision_bumps.writes_between(min(disk_revision, shared), db.revision, records))
        elif shared_revision < db.revision and (double_voter := _possible_double_voter(db, survey, cluster, baseline)):
            count = db.revision - max(shared_revision, 1)
            text = (
                f"the snapshot has {rolled_back.format_writes(count)} not found in any db; {double_voter}'s "
                "disk was wiped or reverted to an older state, so the WALs may lack that data too"
            )
            findings.append(Finding(code="snapshot-unconfirmed", level="danger", subject=snapshot.path, text=text))
            unconfirmed = max(unconfirmed, count)
        if baseline.state.revision or baseline.last_index:
            loss = _snapshot_loss(db, fit, baseline, shared_revision)
            if lead > 0:
                reason = (
                    (
                        f"the disks were rolled back to their state before run {run}, so they have no record of "
                        "later writes"
                    )
                    if run
                    else "the snapshot is ahead of every disk"
                )
                loss = loss.doubted(Reason("snapshot-ahead", reason))
                if loss.known:
                    included = sum(
                        min(leftover.writes, lead)
                        for leftover in baseline.leftover_dirs
                        if _continues_snapshot(leftover, snapshot, db)
                    )
                    loss = replace(loss, at_most=loss.at_most - included)
        else:
            reason = f"no disk is left to show what was written after the snapshot (revision {db.revision})"
            loss = Loss.unknown(Reason("no-disk", reason))
        if _may_be_torn(snapshot, survey, cluster):
            findings.append(
                Finding(code="snapshot-no-checksum", level="warning", subject=snapshot.path, text=NO_CHECKSUM)
            )
            loss = add_checksum_doubt(loss, snapshot, survey, cluster)
        # If the snapshot is ahead of the disks, no WAL shows how many revisions followed it.
        sources.append(
            _snapshot_source(snapshot, db, loss, FALLBACK_BUMP if lead > 0 else bump_for(loss, 0, baseline, cluster))
        )
    return ahead, lacking, unconfirmed, sources


def is_proven_base(snapshot: SnapshotEvidence, survey: Survey, cluster: ClusterView) -> bool:
    """Return whether the cluster's WAL wrote a snapshot's latest records, and no trusted db contradicts the snapshot."""
    fit = wal_fit(snapshot, survey, cluster)
    return bool(fit and fit.kind == "proven" and not _describe_record_mismatch(snapshot, survey, cluster, ahead=False))


def add_fit_doubt(loss: Loss, fit: BaseFit | None) -> Loss:
    """Mark a loss as unproven if it relies on indirect evidence that a db and a WAL share a timeline."""
    if fit is None or fit.kind == "proven":
        return loss
    text = f"the db and the WAL have too few records in common to prove that they share a history, although {fit.why}"
    return replace(loss, exact=False).doubted(Reason("replay-unproven", text))


def add_checksum_doubt(loss: Loss, snapshot: SnapshotEvidence, survey: Survey, cluster: ClusterView) -> Loss:
    """Mark a loss as unproven if the snapshot may be an inconsistent copy of a db."""
    if not _may_be_torn(snapshot, survey, cluster):
        return loss
    return replace(loss, why=(*loss.why, NO_CHECKSUM)).doubted(Reason("snapshot-no-checksum", NO_CHECKSUM))


def _disk_revision(db: DbEvidence, fit: BaseFit | None, baseline: LossBaseline) -> int:
    """Return the highest revision that the disks may have, or the snapshot's own if they cannot be compared."""
    if not baseline.state.revision and (fit or not baseline.last_index):
        # Without a db, only the indexes of one timeline show which side is ahead.
        beyond = fit.index - baseline.last_index if fit and fit.kind != "mismatch" else 0
        return max(db.revision - max(beyond, 0), 1)
    if db.auth_enabled and baseline.state.doubts and db.applied_index > baseline.last_index:
        return baseline.state.min_revision  # denied writes in the WALs must not hide that the snapshot is ahead
    return baseline.state.revision + count_writes_after(baseline, baseline.state.index)[0]


def _replay_findings(
    snapshot: SnapshotEvidence, fit: BaseFit | None, survey: Survey, baseline: LossBaseline
) -> list[Finding]:
    """Explain why the WAL is not replayed to its end onto a snapshot, unless some other base gets there."""
    if fit is None or baseline.wal is None or baseline.state.index >= baseline.wal.last_index:
        return []
    reason = fit.why
    if fit.kind != "mismatch":
        timelines = list_timelines(survey.members, survey.forks, survey.wal_copies)
        slices = next((line.slices_after(fit.index) for line in timelines if line.head.name == fit.follows), None)
        last = slices[-1].last if slices else fit.index
        if slices is None or last >= baseline.wal.last_index:
            return []
        reason = (
            f"the snapshot ends at entry {fit.index}, and there is a gap: entry {last + 1} was not found in any WAL"
        )
    text = f"the WAL's latest entries cannot be replayed onto this snapshot: {reason}"
    return [Finding(code="snapshot-not-replayed", level="warning", subject=snapshot.path, text=text)]


def _find_mismatch(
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
    text = _describe_record_mismatch(snapshot, survey, cluster, ahead=db.revision > _disk_revision(db, fit, baseline))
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


def _mismatch_finding(snapshot: SnapshotEvidence, mismatch: Doubt, run: str, *, ahead: bool) -> Finding:
    """Return the finding for a snapshot of another timeline. ``run`` is the run whose rollback set it aside, if any."""
    if mismatch.code == "snapshot-superseded":
        return Finding(code="snapshot-superseded", level="info", subject=snapshot.path, text=mismatch.text)
    level: Level = "danger" if ahead and not run else "warning"
    text = mismatch.text
    if run:  # expected if that run restored a backup, or lost writes
        text = f"the snapshot was set aside by the rollback of run {run}, and may lack writes that the disks have"
    return Finding(code="snapshot-other-incarnation", level=level, subject=snapshot.path, text=text)


def _ahead_finding(snapshot: SnapshotEvidence, revisions: str, run: str) -> Finding:
    """Return the finding for a snapshot that is ahead of the disks.

    ``run`` is the run whose rollback set the snapshot aside, if any. In that case the finding is only informational.
    """
    if run:
        text = (
            f"this snapshot contains newer data than the disks; the data was set aside when run {run} was "
            "rolled back; rebuild from the snapshot to restore it"
        )
        return Finding(code="snapshot-ahead", level="info", subject=snapshot.path, text=text)
    text = (
        f"the snapshot is {revisions} ahead of every disk; the disks may "
        "have lost data or been restored "
        "from an older backup"
    )
    return Finding(code="snapshot-ahead", level="danger", subject=snapshot.path, text=text)


def _possible_double_voter(db: DbEvidence, survey: Survey, cluster: ClusterView, baseline: LossBaseline) -> str:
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


def _may_be_torn(snapshot: SnapshotEvidence, survey: Survey, cluster: ClusterView) -> bool:
    """Return whether a snapshot may be an inconsistent copy of a db that was in use.

    Pages copied at different times can form a valid tree that lacks most records. A file is trusted if it has a
    checksum, was found next to a data dir, or matches a member's db.
    """
    db = snapshot.readable_db
    has_checksum = db is not None and db.status is not None and db.status.trailer
    matches_member = any(comparison.agreed for comparison in member_comparisons(snapshot, survey, cluster))
    return survey.verified and not has_checksum and not snapshot.found and not matches_member


def _continues_snapshot(leftover: DivergentWrites, snapshot: SnapshotEvidence, db: DbEvidence) -> bool:
    """Return whether a leftover directory contains all of a snapshot's data.

    It does if the snapshot is the directory's own db, or if the directory's WAL reaches the snapshot's index and ends
    in the snapshot's term.
    """
    return leftover.db == snapshot.path or (0 < db.term == leftover.term and db.consistent_index <= leftover.last)


def _describe_record_mismatch(snapshot: SnapshotEvidence, survey: Survey, cluster: ClusterView, *, ahead: bool) -> str:
    """Return a message if a snapshot's records match no member's db, or else an empty string.

    Revisions alone prove nothing, because a re-bootstrapped cluster reuses them. Dbs that failed a consistency check
    may themselves be wrong, so a mismatch with one is ignored unless the snapshot is ``ahead`` of the disks.
    """
    comparisons = member_comparisons(snapshot, survey, cluster)
    if any(comparison.agreed for comparison in comparisons):
        return ""
    if not ahead:
        doubtful = cluster.db_checks.contradicted
        comparisons = [
            comparison
            for comparison in comparisons
            if not any(result.member in doubtful for result in comparison.stands)
        ]
    if not comparisons:
        return ""
    if any(result.value == NO_COMPARABLE_RECORDS for result in comparisons[0].stands):
        if (fit := wal_fit(snapshot, survey, cluster)) and fit.kind == "proven":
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


def _usable_db(
    snapshot: SnapshotEvidence, survey: Survey, cluster: ClusterView, findings: list[Finding]
) -> DbEvidence | None:
    """Return a snapshot's db if it is usable and belongs to this cluster, or else None.

    Problems are appended to ``findings``. The db is still returned if its only fault is a wrong checksum.
    """
    db = snapshot.db
    if not isinstance(db, DbEvidence):
        findings.append(
            Finding(
                code="snapshot-unreadable",
                level="warning",
                subject=snapshot.path,
                text=f"the snapshot cannot be used: {db.unknown}",
            )
        )
        return None
    complete = db.status is not None and not db.status.gaps
    if complete and {fault.kind for fault in db.faults} == {"trailer"}:
        findings.append(Finding(code="snapshot-bad-checksum", level="danger", subject=snapshot.path, text=BAD_CHECKSUM))
    elif not db.sound:
        damage = db.faults[0].detail if db.faults else "revisions are missing"
        findings.append(
            Finding(
                code="snapshot-damaged",
                level="danger",
                subject=snapshot.path,
                text=f"the snapshot is damaged and cannot be used: {damage}",
            )
        )
        return None
    cluster_urls = known_peer_urls(survey, cluster)
    snapshot_urls = {url for peer in db.peers if peer.name != TEMPORARY_MEMBER_NAME for url in peer.peer_urls}
    if cluster_urls and snapshot_urls and not cluster_urls & snapshot_urls:
        text = (
            "the snapshot cannot be used: it is from a cluster with different members "
            f"({', '.join(sorted(snapshot_urls))})"
        )
        findings.append(Finding(code="snapshot-other-cluster", level="danger", subject=snapshot.path, text=text))
        return None
    return db


def _snapshot_source(snapshot: SnapshotEvidence, db: DbEvidence, loss: Loss, bump: int) -> Source:
    return Source(
        id=snapshot.name,
        kind="snapshot",
        base=snapshot.name,
        member="",
        host=snapshot.host,
        db=snapshot.path,
        modified=db.modified,
        wal_dir="",
        from_index=0,
        to_index=0,
        to_term=db.term,
        revision=db.revision,
        revision_exact=True,
        saved_snapshot=db.saved_snapshot,
        loss=loss,
        bump=bump,
        alarms=db.alarms,
    )


def _snapshot_loss(db: DbEvidence, fit: BaseFit | None, baseline: LossBaseline, shared_revision: int) -> Loss:
    """Return the loss of restoring a snapshot that matches the disks up to ``shared_revision``.

    The snapshot's index may be from another incarnation of the cluster, so it is used only if ``fit`` confirms it.
    """
    if fit and (fit.kind == "proven" or (fit.confirmed and shared_revision < db.revision)):
        state = StoreState(index=fit.index, revision=db.revision, doubts=())
        return add_fit_doubt(compute_loss(state, fit.index, baseline), fit)
    if baseline.state.revision and db.revision > baseline.state.revision and shared_revision > 1:
        loss = compute_loss(
            StoreState(index=0, revision=shared_revision, doubts=()), baseline.state.index - 1, baseline
        )
        return replace(loss, exact=loss.exact and not loss.at_most)
    if baseline.state.revision:
        return compute_loss(
            StoreState(index=0, revision=db.revision, doubts=()), min(0, baseline.state.index - 1), baseline
        )
    if baseline.wal and baseline.wal.restored_at != 0 and (fit or baseline.wal.restored_at):
        # The cluster may have been restored from data that neither the WAL nor the snapshot contains.
        text = "no db is left, and the WAL does not show how many writes followed the snapshot"
        return Loss.unknown(Reason("snapshot-other-incarnation", text))
    no_db = ("no db is left to compare the snapshot with, so every write in the WALs is assumed to be lost",)
    lost, reasons = count_writes_after(baseline, 0)
    return Loss(at_most=lost, exact=False, why=(*no_db, *reasons), unproven="").doubted(baseline.doubt)


def known_peer_urls(survey: Survey, cluster: ClusterView) -> set[str]:
    """Return the cluster's peer URLs, collected from the members' configurations and dbs."""
    urls: set[str] = set()
    for member in survey.members:
        if member.known_config:
            urls |= set(member.known_config.peer_urls)
    for member in cluster.counted:
        if member.readable_db:
            urls |= {url for peer in member.readable_db.peers for url in peer.peer_urls}
    return urls
