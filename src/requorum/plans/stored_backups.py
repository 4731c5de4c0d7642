"""Check a plan against the backup stores: the members that its backup lists, and the backups that it did not use."""

from collections.abc import Iterator

from requorum.base.errors import Refused
from requorum.base.messages import unsigned
from requorum.base.messages.long_lists import abridged
from requorum.base.messages.reasons import Reason
from requorum.plans import gates
from requorum.plans.model import Plan
from requorum.survey.evidence.bases import skipped_warning
from requorum.survey.evidence.model import Survey
from requorum.verdict.model import Source, Verdict
from requorum.verdict.recovery import stores


def require_hosts_listed(survey: Survey, verdict: Verdict, plan: Plan, listed: int) -> None:
    """Raise Refused if the ``listed`` number of etcd hosts leaves out a quorum of the source backup's members.

    This applies to stored backups and to every restore.
    Wiped disks no longer name the other voters. A backup that shares no peer URL with the hosts is being moved.
    """
    source = plan.source
    db = (
        gates.bare_snapshot(survey, source)
        if source and (plan.restore or source.db_origin == "stored-backup")
        else None
    )
    if db is None or verdict.unsurveyed:  # the gates have dealt with the voters that the disks name
        return
    if any(member.sound_db and member.sound_db.peers and member.known_log for member in survey.members):
        return  # the cluster may have shrunk since the backup
    urls = {url for member in survey.members if member.known_config for url in member.known_config.peer_urls}
    absent = [peer for peer in db.peers if not urls & {*peer.peer_urls}]
    if len(absent) < len(db.peers) and 2 * listed < len(db.peers):
        names = abridged(sorted(f"{peer.name} ({', '.join(peer.peer_urls)})" for peer in absent))
        raise Refused(
            f"the selected hosts cover only {listed} of the backup's {len(db.peers)} members: {names} may still be "
            "running and could form a separate cluster",
            code="member-not-surveyed",
            changed="nothing was changed",
            hint="list every member's host in the inventory and in any `--hosts`, and pass `--powered-off HOST` for "
            "each one that is off or no longer exists",
        )


def warnings(survey: Survey, source: Source) -> Iterator[Reason]:
    """Yield a warning for each store or backup that may have writes that ``source`` lacks, or is unsigned."""
    yield from (unsigned.named(it.path) for it in survey.snapshots if it.packing and it.packing.unsigned)
    if source.loss.proven_none:
        return
    for code, subject, text in stores.gaps(survey):
        yield Reason(code=code, subject=subject, text=text if subject == "cluster" else f"{subject}: {text}")
    for snapshot in survey.snapshots:
        if snapshot.data_origin == "stored-backup" and not snapshot.sound_db:
            yield skipped_warning(snapshot)
