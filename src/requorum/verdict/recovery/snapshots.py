"""Provide snapshots as candidates: check that they belong to this cluster, and count the writes that they lack."""

from dataclasses import dataclass, replace

from requorum.base.messages.phrases import format_count
from requorum.survey.evidence import identity, revision_bumps
from requorum.survey.evidence.bases import list_bases
from requorum.survey.evidence.model import BaseFit, DbEvidence, SnapshotEvidence, Survey
from requorum.survey.evidence.wal_timeline import list_timelines
from requorum.verdict.cluster.view import ClusterView
from requorum.verdict.codes import Doubt, Reason
from requorum.verdict.explain import rolled_back
from requorum.verdict.loss.baseline import LossBaseline, entries_after
from requorum.verdict.loss.divergent_writes import DivergentWrites
from requorum.verdict.model import Finding, Level, Loss
from requorum.verdict.recovery import backup_timelines, candidates, snapshot_match
from requorum.verdict.recovery.backup_timelines import wal_fit
from requorum.verdict.recovery.candidates import Candidate
from requorum.verdict.recovery.snapshot_match import find_mismatch, possible_double_voter, revision_on_disks

BAD_CHECKSUM = "the snapshot's checksum is wrong; all records are readable, but some values may be corrupt"


@dataclass(frozen=True, slots=True, kw_only=True)
class SnapshotResults:
    """The usable snapshots as candidates, and what they show about the disks.

    - ``ahead``: the number of revisions by which the newest snapshot is ahead of every disk.
    - ``lacking``: the number of writes in that snapshot that may be missing from the disks. Revisions that the disks
      have only in their WALs are counted too, unless they were compared with the snapshot.
    - ``unconfirmed``: the number of possibly missing writes in the snapshots that are not proven to be ahead.
    """

    candidates: tuple[Candidate, ...]
    findings: tuple[Finding, ...]
    ahead: int
    lacking: int
    unconfirmed: int


def evaluate_snapshots(survey: Survey, baseline: LossBaseline, cluster: ClusterView) -> SnapshotResults:
    """Evaluate the survey's snapshots against the disks.

    A snapshot of other members is rejected. One whose records, index or term contradict the disks is a last resort with
    an unknown loss.
    """
    ahead, lacking, unconfirmed, distrusted, offered = 0, 0, 0, 0, []
    findings: list[Finding] = []
    for snapshot in survey.snapshots:
        db = _usable_db(snapshot, survey, cluster, findings)
        if db is None:
            continue
        if not db.sound:
            unknown = Loss.unknown(Reason("snapshot-bad-checksum", BAD_CHECKSUM))
            offered.append(replace(candidate_of(snapshot, unknown), has_checksum=False, last_resort=True))
            continue
        fit = wal_fit(snapshot, survey, cluster)
        findings += _replay_findings(snapshot, fit, survey, baseline)
        disk_revision = revision_on_disks(db, fit, baseline)
        lead = db.revision - disk_revision
        shared_revision = backup_timelines.shared_revision(snapshot, survey, cluster)
        if not survey.verified and any(member.sound_db for member in cluster.counted):
            shared_revision = baseline.state.revision  # a quick survey compares no dbs, and assumes that they match
        records = rolled_back.records_of(survey, snapshot.path)
        run = records[0].run if records else ""
        mismatch = find_mismatch(snapshot, db, survey, cluster, baseline, shared_revision)
        # After a double vote, a snapshot that continues a db but contradicts the WAL has the other leader's writes.
        may_have_forked = shared_revision < db.revision and (shared_revision > 0 if mismatch else lead <= 0)
        if may_have_forked and (double_voter := possible_double_voter(db, survey, cluster, baseline)):
            count = db.revision - max(shared_revision, 1)
            text = (
                f"the snapshot has {rolled_back.format_writes(count)} not found in any db; {double_voter}'s "
                "disk was wiped or reverted to an older state, so the WALs may lack that data too"
            )
            findings.append(Finding(code="snapshot-unconfirmed", level="danger", subject=snapshot.path, text=text))
            unconfirmed = max(unconfirmed, count)
        if mismatch:
            findings.append(_mismatch_finding(snapshot, mismatch, run, ahead=lead > 0))
            if lead > 0 and not run and mismatch.code != "snapshot-superseded":
                distrusted = max(distrusted, db.revision - max(shared_revision, 1))
            unknown = Loss.unknown(Reason(mismatch.code, findings[-1].text))
            offered.append(replace(candidate_of(snapshot, unknown), last_resort=True))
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
        loss = snapshot_match.snapshot_loss(db, fit, baseline, shared_revision)
        if lead > 0:
            loss = _loss_if_ahead(loss, snapshot, db, lead, run, baseline)
        if snapshot_match.may_be_torn(snapshot, survey, cluster):
            text = snapshot_match.NO_CHECKSUM
            findings.append(Finding(code="snapshot-no-checksum", level="warning", subject=snapshot.path, text=text))
            loss = snapshot_match.add_checksum_doubt(loss)
        # If the snapshot is ahead of the disks, no WAL shows how many revisions followed it.
        later_entries = None if lead > 0 else entries_after(0, baseline, cluster)
        offered.append(replace(candidate_of(snapshot, loss), entries_after=later_entries))
    if ahead:  # the disks have lost data, so they cannot show that a distrusted snapshot was abandoned
        unconfirmed = max(unconfirmed, distrusted)
    return SnapshotResults(
        candidates=tuple(offered), findings=tuple(findings), ahead=ahead, lacking=lacking, unconfirmed=unconfirmed
    )


def _loss_if_ahead(
    loss: Loss, snapshot: SnapshotEvidence, db: DbEvidence, lead: int, run: str, baseline: LossBaseline
) -> Loss:
    """Adjust the loss of a snapshot that is ``lead`` revisions ahead of the disks.

    ``run`` is the run whose rollback set the snapshot aside, if any.
    """
    text = "the snapshot is ahead of every disk"
    if run:
        text = f"the disks were rolled back to their state before run {run}, so they have no record of later writes"
    # `lead` may be an upper bound, so the entries after the snapshot's index stay counted.
    included = sum(
        min(lead, max(leftover.writes - max(leftover.last - db.consistent_index, 0), 0))
        for leftover in baseline.leftover_dirs
        if loss.known and _continues_snapshot(leftover, snapshot, db)
    )
    return replace(loss, at_most=loss.at_most - included).doubted(Reason("snapshot-ahead", text))


def _replay_findings(
    snapshot: SnapshotEvidence, fit: BaseFit | None, survey: Survey, baseline: LossBaseline
) -> list[Finding]:
    """Explain why the WAL is not replayed to its end onto a snapshot, unless some other base gets there."""
    if fit is None or baseline.wal is None or baseline.state.index >= baseline.wal.last_index:
        return []
    if any(assumed.fit.base == snapshot.name for assumed in survey.assumed_restores):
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


def _continues_snapshot(leftover: DivergentWrites, snapshot: SnapshotEvidence, db: DbEvidence) -> bool:
    """Return whether a leftover directory contains all of a snapshot's data.

    It does if the snapshot is the directory's own db, or if the directory's WAL reaches the snapshot's index and ends
    in the snapshot's term.
    """
    return leftover.db == snapshot.path or (0 < db.term == leftover.term and db.consistent_index <= leftover.last)


def _usable_db(
    snapshot: SnapshotEvidence, survey: Survey, cluster: ClusterView, findings: list[Finding]
) -> DbEvidence | None:
    """Return a snapshot's db if it is usable and belongs to this cluster, or else None.

    Problems are appended to ``findings``. The db is still returned if its only fault is a wrong checksum.
    """
    db = snapshot.db
    if snapshot.only_wal:
        return None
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
    complete = db.known_checked is not None and not db.known_checked.gaps
    if complete and {fault.kind for fault in db.faults} == {"trailer"}:
        findings.append(Finding(code="snapshot-bad-checksum", level="danger", subject=snapshot.path, text=BAD_CHECKSUM))
    elif not db.sound:
        damage = db.faults[0].detail if db.faults else "revisions are missing"
        findings.append(
            Finding(
                code="snapshot-damaged",
                level="danger",
                subject=snapshot.path,
                text=f"the snapshot is damaged and cannot be used as is: {damage}",
            )
        )
        return None
    if is_foreign(db, survey, cluster):
        urls = ", ".join(sorted(identity.of_db(db).peer_urls))
        text = f"the snapshot cannot be used: it is from a cluster with different members ({urls})"
        findings.append(Finding(code="snapshot-other-cluster", level="danger", subject=snapshot.path, text=text))
        return None
    return db


def candidate_of(snapshot: SnapshotEvidence, count: Loss) -> Candidate:
    """Return the candidate for a readable snapshot without a replay."""
    (base,) = list_bases((), [snapshot])
    return candidates.bare(base, snapshot.name, count)


def is_foreign(db: DbEvidence, survey: Survey, cluster: ClusterView) -> bool:
    """Return whether a db is known to be from another cluster."""
    return identity.of_members(survey.members, cluster.counted).differs_from(identity.of_db(db))
