"""Find the point of the disks' timeline from which a snapshot's loss is counted, and the doubts about that point.

The count itself is the same for every source (see :func:`requorum.verdict.loss.baseline.compute_loss`).
"""

from dataclasses import replace

from requorum.evidence.model import BaseFit, DbEvidence, SnapshotEvidence, Survey
from requorum.verdict.cluster.view import ClusterView
from requorum.verdict.codes import Reason
from requorum.verdict.loss.baseline import LossBaseline, StoreState, compute_loss
from requorum.verdict.model import Loss
from requorum.verdict.recovery.backup_timelines import member_comparisons

NO_CHECKSUM = (
    "the file is a db copy without a checksum; if it was copied while etcd was running, it may lack most records"
)


def snapshot_loss(db: DbEvidence, fit: BaseFit | None, baseline: LossBaseline, shared_revision: int) -> Loss:
    """Return the loss of restoring a snapshot that matches the disks up to ``shared_revision``.

    The snapshot's index may be from another incarnation of the cluster, so it is used only if ``fit`` confirms it.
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
    has_checksum = db is not None and db.status is not None and db.status.trailer
    matches_member = any(comparison.agreed for comparison in member_comparisons(snapshot, survey, cluster))
    scans = [member.leftovers for member in survey.members if member.leftovers]
    nearby = [f"{item.path}/" for scan in scans for items in (scan.files, scan.folders, scan.runs) for item in items]
    is_nearby = snapshot.found and f"{snapshot.path}/".startswith(tuple(nearby))
    return survey.verified and not has_checksum and not is_nearby and not matches_member
