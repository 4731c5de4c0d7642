"""Which dbs are of another life of the cluster than the logs that are left, and may hold what those do not."""

from requorum.evidence.model import DbEvidence, LogEvidence, MemberEvidence
from requorum.verdict.cluster.view import ClusterView
from requorum.verdict.loss.baseline import LossBaseline


def of_another_life(cluster: ClusterView, newest: LossBaseline) -> dict[str, str]:
    """The members whose dbs may hold what the logs that are left do not, with the reason: dbs that do not count, and dbs
    without a log that are of another term than the highest log is where they end. Where the logs prove that all that was
    acknowledged is in them, one that was restored beside the others, or forced to be alone, is told of elsewhere."""
    out = {}
    known = {*cluster.db_checks.elsewhere}
    known |= set() if newest.unproven else {*cluster.db_checks.joined, *cluster.db_checks.forced}
    for member in cluster.counted:
        db = member.db
        if not isinstance(db, DbEvidence) or not db.sound or member.name in known:
            continue
        if why := cluster.db_checks.refuted.get(member.name, ""):
            out[member.name] = _does_not_count(member, why)
        elif why := another_term(member, newest):
            out[member.name] = why
        elif (
            member.wal is None
            and db.alignment is None
            and newest.log is not None
            and db.consistent_index > newest.log.last_index
        ):
            out[member.name] = f"{member.name}'s db goes beyond every log, and nothing ties it to them"
        elif joined := _joined_beyond(member, cluster):
            out[member.name] = (
                f"{member.name}'s db goes beyond its own log, and nothing ties it to that of {joined}, which joined again with "
                f"an empty disk"
            )
    for rival in cluster.rivals:
        if rival.readable_db and rival.readable_db.alignment and rival.readable_db.alignment.kind == "refuted":
            out[rival.name] = _does_not_count(rival, rival.readable_db.alignment.why)
    return out


def _does_not_count(member: MemberEvidence, why: str) -> str:
    return f"{member.name}'s db does not count, and may hold what nothing else does: {why}"


def _joined_beyond(member: MemberEvidence, cluster: ClusterView) -> str:
    """A member that was emptied and joined again, and whose log goes on where this one, which its own db has left behind, ends:
    it may have voted for another leader there. Empty where there is none."""
    own, db = member.log, member.db
    if not isinstance(own, LogEvidence) or not isinstance(db, DbEvidence) or db.consistent_index <= own.last_index:
        return ""
    emptied = [other for other in cluster.counted if other.name in cluster.wal_checks.excluded and other is not member]
    return next(
        (
            other.name
            for other in emptied
            if other.wal and other.wal.born_term > 1 and other.wal.last_index > own.last_index
        ),
        "",
    )


def another_term(member: MemberEvidence, newest: LossBaseline) -> str:
    """That a db that goes beyond its own log is of another term than the highest one is there: it tells another history."""
    db, log, own = member.db, newest.log, member.log
    if log is None or not isinstance(db, DbEvidence):
        return ""
    index, behind_it = db.consistent_index, log.last_term if db.consistent_index > log.last_index else 0
    if isinstance(own, LogEvidence) and any(run.first <= index <= run.last for run in own.runs):
        return ""
    term = next((run.term for run in log.runs if run.first <= index <= run.last), behind_it)
    if not term or not db.term or term == db.term:
        return ""
    said = f"ends before, in term {term}" if behind_it else f"says {term} there"
    return f"{member.name}'s db is of term {db.term}, the highest log {said}"
