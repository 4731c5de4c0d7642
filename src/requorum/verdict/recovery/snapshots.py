"""Snapshots as something to rebuild from: whether they are of this cluster, and what they lose against its disks."""

from dataclasses import replace

from requorum.evidence import revision_bumps
from requorum.evidence.model import NOTHING, Comparison, DbEvidence, SnapshotEvidence, Survey
from requorum.verdict.cluster.view import ClusterView
from requorum.verdict.codes import Reason
from requorum.verdict.explain import rolled_back
from requorum.verdict.loss.baseline import LossBaseline, Point, behind, loss_of
from requorum.verdict.loss.divergent_writes import DivergentWrites
from requorum.verdict.model import Finding, Level, Loss, Source
from requorum.verdict.recovery.revision_bump import BLIND_BUMP, bump_for

WORKBENCH = "requorum-workbench"
"""The only member that a snapshot names which requorum rebuilt itself."""
TORN = "it is a copy of a db, without a checksum: one that was made while its etcd ran may lack most records"
BROKEN_SEAL = "its checksum is wrong, although every record can be read: some value in it may be another than was saved"
_FORGOT_ITS_VOTE = ("rejoined", "re-bootstrapped", "copy-ahead", "leftover-ahead", "contradicts-quorum")
"""Reasons to exclude a WAL as a witness which show that its disk was emptied or rolled back."""


def from_snapshots(
    survey: Survey, newest: LossBaseline, cluster: ClusterView, findings: list[Finding]
) -> tuple[int, int, int, list[Source]]:
    """Return how many revisions the newest snapshot is ahead of every disk, how many of its writes the disks may lack, how many
    writes they may lack of a snapshot that is not ahead, and the snapshots as sources.

    The first two numbers differ by the writes that only the WALs have: nothing shows that the snapshot has the same ones.
    """
    ahead, lacking, unconfirmed, out = 0, 0, 0, []
    for snapshot in survey.snapshots:
        db = _usable(snapshot, survey, cluster, findings)
        if db is None:
            continue
        if not db.sound:
            unknown = Loss.unknown(Reason("snapshot-bad-checksum", BROKEN_SEAL))
            source = _of_snapshot(snapshot, db, unknown, BLIND_BUMP)
            out.append(replace(source, saved_snapshot=False, last_resort=True))
            continue
        reach = newest.point.revision + behind(newest, newest.point.index)[0]
        if db.auth_enabled and newest.point.doubts and db.applied_index > newest.last:
            reach = newest.point.least  # denied writes in the WALs must not hide that the snapshot is ahead
        beyond = db.revision - reach if newest.point.revision or newest.last else 0
        alike = _alike(snapshot, survey, cluster, newest)
        records = rolled_back.records_of(survey, snapshot.path)
        run = records[0].run if records else ""
        if other := _another_life(snapshot, survey, cluster, ahead=beyond > 0) or _out_of_order(db, newest, alike):
            level: Level = "danger" if beyond > 0 and not run else "warning"
            if run:  # expected if that run restored a backup, or lost writes
                other = f"it is what the rollback of run {run} set aside, and it may lack writes that the disks hold"
            findings.append(Finding(code="snapshot-other-incarnation", level=level, subject=snapshot.path, text=other))
            unknown = Loss.unknown(Reason("snapshot-other-incarnation", other))
            out.append(replace(_of_snapshot(snapshot, db, unknown, BLIND_BUMP), last_resort=True))
            continue
        if beyond > 0:
            findings.append(_ahead(snapshot, f"up to {beyond}" if reach < newest.point.revision else str(beyond), run))
            ahead = max(ahead, beyond)
            shared = alike or (1 if survey.verified else reach)  # every store begins empty at revision 1
            lacking = max(lacking, revision_bumps.writes_between(min(reach, shared), db.revision, records))
        elif forgot := _unconfirmed(db, survey, cluster, newest):
            count = db.revision - max(alike, 1)
            text = (
                f"no db confirms its last {count} writes, and {forgot}'s disk was emptied or rolled back: the WALs may have "
                f"other writes in the same terms"
            )
            findings.append(Finding(code="snapshot-unconfirmed", level="danger", subject=snapshot.path, text=text))
            unconfirmed = max(unconfirmed, count)
        if newest.point.revision or newest.last:
            loss = _snapshot_loss(db, newest, alike)
            if beyond > 0:
                why = (
                    f"the disks were rolled back to before run {run}, so they cannot confirm what was written after it"
                    if run
                    else "the snapshot is ahead of every disk"
                )
                loss = loss.doubted(Reason("snapshot-ahead", why))
                if loss.known:
                    held = sum(min(aside.writes, beyond) for aside in newest.beside if _goes_up_to(aside, snapshot, db))
                    loss = replace(loss, at_most=loss.at_most - held)
        else:
            why = f"no disk is left to tell what was written after the snapshot's revision {db.revision}"
            loss = Loss.unknown(Reason("no-disk", why))
        if _may_be_torn(snapshot, db, survey, cluster):
            findings.append(Finding(code="snapshot-no-checksum", level="warning", subject=snapshot.path, text=TORN))
            loss = replace(loss, why=(*loss.why, TORN)).doubted(Reason("snapshot-no-checksum", TORN))
        # How far the cluster went on from a snapshot that is ahead of the disks, no log tells.
        out.append(_of_snapshot(snapshot, db, loss, BLIND_BUMP if beyond > 0 else bump_for(loss, 0, newest, cluster)))
    return ahead, lacking, unconfirmed, out


def _ahead(snapshot: SnapshotEvidence, revisions: str, run: str) -> Finding:
    """Report a snapshot that is ahead of the disks. That is expected if it is the data that the rollback of ``run`` set aside."""
    if run:
        text = f"this is the newer data that the rollback of run {run} set aside; a rebuild from it puts it back in service"
        return Finding(code="snapshot-ahead", level="info", subject=snapshot.path, text=text)
    text = f"it is {revisions} revisions ahead of every disk: were the disks restored from an older backup, or lost?"
    return Finding(code="snapshot-ahead", level="danger", subject=snapshot.path, text=text)


def _unconfirmed(db: DbEvidence, survey: Survey, cluster: ClusterView, newest: LossBaseline) -> str:
    """Return a member that may have voted twice, if a snapshot has writes that no db has applied; otherwise an empty string.

    Only index and term tie those writes to the WALs. That is enough while each term has one leader, but a member that has
    forgotten its vote can elect a second one.
    """
    applied = [
        member.readable_db.revision
        for member in cluster.counted
        if member.readable_db and member.readable_db.sound and member.name not in cluster.diverged
    ]
    if not survey.verified or newest.log is None or db.revision <= max(applied, default=1):
        return ""
    return min((name for name, why in cluster.wal_checks.excluded.items() if why.code in _FORGOT_ITS_VOTE), default="")


def _may_be_torn(snapshot: SnapshotEvidence, db: DbEvidence, survey: Survey, cluster: ClusterView) -> bool:
    """Whether a db was copied by somebody, nobody knows when: pages of different moments may make a whole tree that lacks most of
    the records. Not one that was found where a stopped member left it, nor one that holds what a disk does."""
    sealed = db.status is not None and db.status.trailer
    compared = any(comparison.agreed for comparison in _held_against(snapshot, survey, cluster))
    return survey.verified and not sealed and not snapshot.found and not compared


def _goes_up_to(aside: DivergentWrites, snapshot: SnapshotEvidence, db: DbEvidence) -> bool:
    """Whether what lies in a folder beside a data dir goes on from a snapshot: that is its db, or an entry that its log has, by
    index and term."""
    return aside.db == snapshot.path or (0 < db.term == aside.term and db.consistent_index <= aside.last)


def _another_life(snapshot: SnapshotEvidence, survey: Survey, cluster: ClusterView, *, ahead: bool) -> str:
    """Why a snapshot is not of the history that the disks tell, although it is of these members, or may not be; empty where it
    is: a cluster that was made anew begins at revision 1 again. One member that holds the same is enough.

    A snapshot that is not ``ahead`` of the disks is not judged by a db that is itself contradicted: it may be the good copy.
    """
    comparisons = _held_against(snapshot, survey, cluster)
    if any(comparison.agreed for comparison in comparisons):
        return ""
    if not ahead:
        doubtful = cluster.db_checks.contradicted
        comparisons = [one for one in comparisons if not any(stand.member in doubtful for stand in one.stands)]
    if not comparisons:
        return ""
    if any(stand.value == NOTHING for stand in comparisons[0].stands):
        return (
            "it may be of another life of this cluster, or torn: hardly anything in it is as old as what the disks hold"
        )
    return f"it is of another life of this cluster: {comparisons[0].what} are not those of the disks"


def _out_of_order(db: DbEvidence, newest: LossBaseline, alike: int) -> str:
    """Return why a snapshot cannot be a state of the WALs, where the dbs could only be compared up to revision ``alike``."""
    point, runs = newest.point, newest.log.runs if newest.log else ()
    if not 0 < alike < db.revision <= point.revision or point.doubts:
        return ""
    if db.revision < point.revision and db.applied_index >= point.index:
        return "it is of another life of this cluster: its index is higher than the disks', and its revision is lower"
    if db.applied_index > newest.last:
        return "it may be of another life of this cluster: it reaches the disks' revision at an entry that they do not have"
    if any(run.first <= db.consistent_index <= run.last and 0 < db.term != run.term for run in runs):
        return f"it is of another life of this cluster: the WALs have another term at its entry {db.consistent_index}"
    return ""


def _held_against(snapshot: SnapshotEvidence, survey: Survey, cluster: ClusterView) -> list[Comparison]:
    """What the members that count hold, compared with a snapshot."""
    names = {snapshot.name, *(member.name for member in cluster.counted)} - set(cluster.diverged)
    comparisons = [
        replace(comparison, stands=tuple(stand for stand in comparison.stands if stand.member in names))
        for comparison in survey.compared
        if any(stand.member == snapshot.name for stand in comparison.stands)
    ]
    return [comparison for comparison in comparisons if len(comparison.stands) > 1]


def _usable(
    snapshot: SnapshotEvidence, survey: Survey, cluster: ClusterView, findings: list[Finding]
) -> DbEvidence | None:
    """The db of a snapshot that can be read, and is of these members; one that is not sound has a wrong checksum, and no more."""
    db = snapshot.db
    if not isinstance(db, DbEvidence):
        findings.append(
            Finding(
                code="snapshot-unreadable", level="warning", subject=snapshot.path, text=f"cannot be used: {db.unknown}"
            )
        )
        return None
    whole = db.status is not None and not db.status.gaps
    if whole and {fault.kind for fault in db.faults} == {"trailer"}:
        findings.append(Finding(code="snapshot-bad-checksum", level="danger", subject=snapshot.path, text=BROKEN_SEAL))
    elif not db.sound:
        what = db.faults[0].detail if db.faults else "revisions are missing"
        findings.append(
            Finding(
                code="snapshot-damaged",
                level="danger",
                subject=snapshot.path,
                text=f"cannot be used: it is damaged ({what})",
            )
        )
        return None
    ours = known_peers(survey, cluster)
    theirs = {url for peer in db.peers if peer.name != WORKBENCH for url in peer.peer_urls}
    if ours and theirs and not ours & theirs:
        text = f"refused: it was taken from other members ({', '.join(sorted(theirs))})"
        findings.append(Finding(code="snapshot-other-cluster", level="danger", subject=snapshot.path, text=text))
        return None
    return db


def _of_snapshot(snapshot: SnapshotEvidence, db: DbEvidence, loss: Loss, bump: int) -> Source:
    return Source(
        id=snapshot.name,
        kind="snapshot",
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
        saved_snapshot=db.status is not None and db.status.trailer,
        loss=loss,
        bump=bump,
        alarms=db.alarms,
    )


def _alike(snapshot: SnapshotEvidence, survey: Survey, cluster: ClusterView, newest: LossBaseline) -> int:
    """Up to which revision a snapshot holds what a disk holds; 0 where that is not known. A quick survey compares nothing: there
    it is taken for one of this cluster's."""
    if not survey.verified:
        return newest.point.revision
    return max(
        (comparison.records_up_to for comparison in _held_against(snapshot, survey, cluster) if comparison.agreed),
        default=0,
    )


def _snapshot_loss(db: DbEvidence, newest: LossBaseline, alike: int) -> Loss:
    """A snapshot's index may be of another life of the cluster: only its revision can be compared, and the records up to the
    revision ``alike`` are those of a disk."""
    if newest.point.revision and db.revision > newest.point.revision and alike > 1:
        loss = loss_of(Point(index=0, revision=alike, doubts=()), newest.point.index - 1, newest)
        return replace(loss, exact=loss.exact and not loss.at_most)
    if newest.point.revision:
        return loss_of(Point(index=0, revision=db.revision, doubts=()), min(0, newest.point.index - 1), newest)
    why = ("no db is left to compare its revision with: every entry of the logs is counted",)
    lost, reasons = behind(newest, 0)
    return Loss(at_most=lost, exact=False, why=(*why, *reasons), unproven="").doubted(newest.doubted)


def known_peers(survey: Survey, cluster: ClusterView) -> set[str]:
    """The peer URLs of this cluster, from its configurations and its dbs."""
    urls: set[str] = set()
    for member in survey.members:
        if member.known_config:
            urls |= set(member.known_config.peer_urls)
    for member in cluster.counted:
        if member.readable_db:
            urls |= {url for peer in member.readable_db.peers for url in peer.peer_urls}
    return urls
