"""Find the snapshots from which this machine's runs restored a cluster. The records outlive a cleanup."""

from collections.abc import Iterable

from requorum.etcd.raft import identity
from requorum.plans.model import Plan
from requorum.runs.state import journal as journals
from requorum.survey.evidence.backup_order import parse_time
from requorum.survey.evidence.bases import KnownRestore

CLOCK_SECONDS = 600
"""How far a host's clock may differ from this machine's for its first start to be attributed to a run."""


def built_cluster_id(plan: Plan) -> int:
    """Return the ID of the cluster that a rebuild plan creates."""
    founders = [member.config.peer_urls for member in plan.members if member.role != "leave fenced"]
    return identity.cluster_id(identity.member_id(urls, plan.token) for urls in founders)


def rolled_back_clusters(runs: Iterable[journals.Journal]) -> dict[int, str]:
    """Return the IDs of the clusters that a rollback has set aside, each with the run that had built it."""
    undone = [run.plan for run in runs if run.plan.source and run.state == journals.ROLLED_BACK]
    return {built_cluster_id(plan): plan.run for plan in undone}


def recorded() -> list[KnownRestore]:
    """Return the restores of the runs that installed a snapshot without a replay."""
    restores = []
    for journal in journals.every_run():
        plan, source = journal.plan, journal.plan.source
        began, ended = (
            parse_time(plan.made),
            parse_time(journal.reached.get(journals.FINISHED) or journal.last_activity),
        )
        if source and source.from_snapshot and not (source.slices or source.salvage) and began and ended:
            restore = KnownRestore(
                cluster_id=built_cluster_id(plan),
                path=source.db,
                host=source.host,
                revision=source.revision,
                hash=plan.restore.hash if plan.restore else "",
                bump=plan.bump,
                earliest=began.timestamp() - CLOCK_SECONDS,
                latest=ended.timestamp() + CLOCK_SECONDS,
                why=f"run {plan.run} restored the cluster from this snapshot",
            )
            restores.append(restore)
    return restores


def relied_on(plan: Plan) -> list[KnownRestore]:
    """Return the restore that a plan's source relies on, so that its run can be resumed without this machine."""
    source = plan.source
    if source is None or not source.since_restore or source.last_resort:
        return []
    why = "the run was planned from a record that the cluster was restored from this snapshot"
    return [
        KnownRestore(cluster_id=plan.cluster_id, path=source.db, host=source.host, bump=source.restore_bump, why=why)
    ]
