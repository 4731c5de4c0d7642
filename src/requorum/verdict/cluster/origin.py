"""Find the bootstrap or restore with which the disks begin. No claim about lost writes reaches further back.

A cluster that was wiped and restarted looks exactly like a young one, so no attempt is made to tell them apart. Run
journals are not used: a later restore by hand reuses the token in the configuration, and with it the cluster ID.
"""

from requorum.survey.evidence.timelines import wiped_after_restore
from requorum.verdict.cluster.restore_points import restore_revision
from requorum.verdict.cluster.view import ClusterView
from requorum.verdict.model import Origin


def find_origin(cluster: ClusterView) -> Origin | None:
    """Return how the cluster began, or None if no WAL reaches back that far.

    One WAL is enough, because a member that joined later or lost its first WAL file has nothing older.
    """
    wiped = wiped_after_restore(cluster.counted)
    members = [member for member in cluster.counted if member.name not in wiped]
    wals = [member.known_log for member in members if member.known_log and member.known_log.restored_at is not None]
    if not wals:
        return None
    created = [wal for wal in wals if not wal.restored_at]  # next to these, a restored member is not trusted
    started = min((wal.first_start for wal in created or wals if wal.first_start), default="")
    if created:
        return Origin(kind="created", revision=1, revision_exact=True, started_about=started)
    estimates = [
        restore_revision(member.known_log, member.sound_db)
        for member in cluster.counted
        if member.known_log and member.known_log.restored_at and member.sound_db
        if member.name not in (*cluster.diverged, *cluster.db_checks.contradicted)
    ]
    revisions = [revision for revision, _ in estimates]
    exact = {revision for revision, is_exact in estimates if is_exact}
    agreed = exact == {max(revisions, default=0)}
    revision = max(revisions) if agreed else min(revisions, default=1)
    return Origin(kind="restored", revision=revision, revision_exact=agreed, started_about=started)
