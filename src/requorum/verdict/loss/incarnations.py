"""Find dbs that may not share the WALs' history, and so may contain writes that the WALs lack.

Such a db may come from another incarnation of the cluster, for example from before a restore.
"""

from requorum.survey.evidence.model import MemberEvidence
from requorum.verdict.cluster.view import ClusterView
from requorum.verdict.loss.baseline import LossBaseline


def other_incarnation_dbs(cluster: ClusterView, baseline: LossBaseline) -> dict[str, str]:
    """Find the dbs that may have writes that no WAL contains. Return a map from member name to reason.

    A db is suspect if it failed a consistency check, if its raft term conflicts with the most up-to-date WAL, or if it
    cannot be matched to a WAL.

    Members that were restored separately or ran with ``--force-new-cluster`` are included only if ``baseline.unproven``
    is set, because :class:`DbChecks` already reports them.
    """
    reasons = {}
    accounted_for = {*cluster.db_checks.redundant}
    accounted_for |= set() if baseline.unproven else {*cluster.db_checks.restored_and_joined, *cluster.db_checks.forced}
    for member in cluster.counted:
        db = member.sound_db
        if db is None or db.reapplied or member.name in accounted_for:
            continue
        if reason := cluster.db_checks.rejected.get(member.name, ""):
            reasons[member.name] = _describe_untrusted_db(member, reason)
        elif reason := describe_term_mismatch(member, baseline):
            reasons[member.name] = reason
        elif (
            member.known_log is None
            and db.known_footing is None
            and baseline.wal is not None
            and db.consistent_index > baseline.wal.last_index
        ):
            reasons[member.name] = (
                f"{member.name}'s db is ahead of every WAL, and no WAL can be shown to share its history"
            )
        elif rejoined := _rejoined_member_ahead(member, cluster):
            reasons[member.name] = (
                f"{member.name}'s db is ahead of its own WAL and cannot be matched to the WAL of {rejoined}; "
                f"{rejoined} rejoined the cluster with an empty disk"
            )
    for rival in cluster.rivals:
        if rival.readable_db and rival.readable_db.known_footing and rival.readable_db.known_footing.kind == "refuted":
            reasons[rival.name] = _describe_untrusted_db(rival, rival.readable_db.known_footing.why)
    return reasons


def _describe_untrusted_db(member: MemberEvidence, reason: str) -> str:
    return f"{member.name}'s db is not trusted, but may contain writes that exist nowhere else: {reason}"


def _rejoined_member_ahead(member: MemberEvidence, cluster: ClusterView) -> str:
    """Find another member that rejoined after being wiped and now has a longer WAL than ``member``.

    Return its name, or an empty string. The check applies only if the db of ``member`` is ahead of its own WAL. The
    longer WAL may not contain the entries that this db applied, because the wiped member may have voted for a different
    leader.
    """
    wal, db = member.known_log, member.readable_db
    if wal is None or db is None or db.consistent_index <= wal.last_index:
        return ""
    emptied = [other for other in cluster.counted if other.name in cluster.wal_checks.excluded and other is not member]
    return next(
        (
            other.name
            for other in emptied
            if other.known_log and other.known_log.born_term > 1 and other.known_log.last_index > wal.last_index
        ),
        "",
    )


def describe_term_mismatch(member: MemberEvidence, baseline: LossBaseline) -> str:
    """Describe a term mismatch between the member's db and the most up-to-date WAL, or return an empty string.

    A mismatch means that the db is from another timeline. The check is skipped if the member's own WAL has an entry at
    the db's consistent index.
    """
    db, head_wal, wal = member.readable_db, baseline.wal, member.known_log
    if head_wal is None or db is None:
        return ""
    index = db.consistent_index
    if wal and any(entries.first <= index <= entries.last for entries in wal.runs):
        return ""
    if wal is head_wal and head_wal.last_index < index <= head_wal.end_index and db.term > head_wal.last_term:
        return ""  # the db's term began among the unreadable entries
    end_term = head_wal.last_term if index > head_wal.last_index else 0
    term = head_wal.term_at(index) or end_term
    if not term or not db.term or term == db.term:
        return ""
    mismatch = f"ends at an earlier index, in term {term}" if end_term else f"has term {term} at the same index"
    return f"{member.name}'s db is at term {db.term}, but the most up-to-date WAL {mismatch}"
