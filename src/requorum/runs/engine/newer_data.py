"""Check whether a run's set-aside data or snapshots may contain writes that the current cluster lacks.

Deleting such data could lose writes permanently. Comparing revisions is not enough, because the cluster's history may
have diverged from the saved data. Two more conditions must hold before the data is considered redundant:

- Every later run preserved the history up to the saved data's revision.
- The last of those runs started the current cluster.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

from requorum.base.messages.reasons import reasons_of
from requorum.hosts.system import files
from requorum.hosts.system.cleanup import TREES
from requorum.plans import discarded
from requorum.runs.engine import rollback
from requorum.runs.history import data_extent, writes
from requorum.runs.history.data_extent import DataExtent, Location
from requorum.runs.history.run_order import LaterRun
from requorum.runs.state import journal as journals
from requorum.runs.steps.common import verify
from requorum.runs.steps.restore import stage
from requorum.runs.support.context import Context
from requorum.survey.readers import data_dir

Cause = Literal["rolled-back-writes", "not-recovered", "cluster-behind", "undetermined"]
_DATA_DROPPED_CODES = ("divergent-writes-lost", "source-chosen-undecided", "v2-keys-dropped")


@dataclass(frozen=True, slots=True, kw_only=True)
class NewerData:
    """Set-aside data or snapshots that may contain writes that the current cluster lacks.

    ``cause`` is the machine-readable reason, and ``why`` is the same reason as text. ``writes`` is the number of
    missing writes, or None if they were not counted.
    """

    cause: Cause
    why: str
    locations: tuple[Location, ...]
    writes: int | None = None


def kept_data(context: Context) -> tuple[Location, ...]:
    """Return every data dir and snapshot that is stored in the run's work directories on the reachable hosts."""
    members = data_extent.reachable_members(context)
    snapshots = [
        Location(host=member.host, path=str(context.work_dir(member) / name))
        for member in members
        for name in context.host(member).call(files.list_dir, context.work_dir(member))
        if name.endswith(".db") and name != "empty.db"
    ]
    return (*data_extent.locations(context, TREES, members), *snapshots)


def find(context: Context, current: Sequence[DataExtent], later: Sequence[LaterRun]) -> NewerData | None:
    """Find any set-aside data or snapshots from this run that may contain writes that the cluster lacks.

    Return None if there are none. ``current`` describes the members' current data, and ``later`` lists the runs that
    came after this one.
    """
    journal, plan, kept = context.journal, context.plan, kept_data(context)
    if not kept:
        return None
    if plan.switches:
        return _missing_from_cluster(kept, plan.cluster_id, _snapshot_revision(context, kept), current, later)
    if journal.state == journals.FINISHED:
        proof = verify.STEP.result_in(journal)
        revision = proof.revision if proof else 0
        return _missing_from_cluster(
            kept, writes.cluster_id_after(journal), revision, current, later
        ) or _unrecovered_data(context)
    if any(member.host not in journal.absent for member in rollback.pending_members(journal)) and (
        journal.state != journals.ROLLED_BACK
    ):
        reason = "the run was superseded before it had finished or been rolled back"
        return NewerData(cause="undetermined", why=reason, locations=kept)
    return _newer_after_rollback(context, kept, current, later)


def restored_by(run: str, revision: int, current: Sequence[DataExtent], later: Sequence[LaterRun]) -> str:
    """Return the ID of the later run that restored the data set aside by the rollback of ``run``.

    Return an empty string if there is no such run, or if the current cluster may lack any of that data up to
    ``revision``.
    """
    for restore in later:
        if restore.restores == run and 0 < revision <= restore.kept:
            cluster_id = _trace_revision(restore.after, revision, later)
            if (
                cluster_id == data_extent.dominant_cluster_id(current)
                and _current_revision(cluster_id, current) >= revision
            ):
                return restore.run
    return ""


def _newer_after_rollback(
    context: Context, kept: tuple[Location, ...], current: Sequence[DataExtent], later: Sequence[LaterRun]
) -> NewerData | None:
    plan, members = context.plan, data_extent.reachable_members(context)
    set_aside = (
        data_extent.read_kept(context, data_extent.ROLLED_BACK, members) if writes.may_have_served(context) else []
    )
    counted = writes.count_set_aside(context, writes.first_revision(context), set_aside)
    if counted.writes:
        newest = max(set_aside, key=lambda extent: (extent.revision, extent.complete))
        if newest.complete and restored_by(plan.run, newest.revision, current, later):
            return None
        locations = data_extent.locations(context, (data_extent.ROLLED_BACK,), members)
        if counted.writes == writes.UNKNOWN:
            reason = "the data set aside by the rollback contains an unknown number of new writes"
            return NewerData(cause="undetermined", why=reason, locations=locations)
        reason = f"the data set aside by the rollback contains {counted} made after the recovery"
        return NewerData(cause="rolled-back-writes", why=reason, locations=locations, writes=counted.writes)
    # Nothing was written, so the kept data is a copy of the old data or a backup. It matters only if the original is
    # gone.
    if not plan.cluster_id or (not later and any(extent.cluster_id == plan.cluster_id for extent in current)):
        return None
    return _missing_from_cluster(kept, plan.cluster_id, writes.source_revision(context.journal), current, later)


def _unrecovered_data(context: Context) -> NewerData | None:
    """Return the old data that a finished run set aside, or None if the run provably recovered all of its writes."""
    plan = context.plan
    old = data_extent.locations(context, ("old", "copy"), data_extent.reachable_members(context))
    dropped = stage.audit_of(context.journal).differ or any(
        reason.code in _DATA_DROPPED_CODES for reason in reasons_of(plan)
    )
    if old and (plan.loss_at_most > 0 or dropped):
        reason = "the old data may contain writes that the recovery did not preserve"
        if plan.restore and plan.restore.discarded.at_most:
            reason = f"the restore discarded {discarded.describe(plan.restore.discarded)}"
        return NewerData(cause="not-recovered", why=reason, locations=old)
    if old and plan.loss_at_most < 0:
        reason = "the recovery could not prove that it preserved every write in the old data"
        return NewerData(
            cause="undetermined", why=f"{reason} ({plan.unproven})" if plan.unproven else reason, locations=old
        )
    return None


def _missing_from_cluster(
    kept: tuple[Location, ...], cluster_id: int, revision: int, current: Sequence[DataExtent], later: Sequence[LaterRun]
) -> NewerData | None:
    """Return why the current cluster may lack the data that a run saved, or None if the cluster has that data.

    The saved data is described by ``kept`` (its locations), ``cluster_id`` and ``revision`` (its latest revision).
    """
    current_id = data_extent.dominant_cluster_id(current)
    reached = _current_revision(current_id, current)
    if not revision:
        reason = "this run saved data whose revision cannot be read"
    elif not reached:
        reason = (
            "the data that this run saved may be the only usable copy: no member is serving, and none has both "
            "a readable db and a readable WAL"
        )
    elif _trace_revision(cluster_id, revision, later) != current_id:
        replaced_by = f"run {later[0].run}" if later else "a restore that requorum has no record of"
        reason = (
            f"the cluster's data has since been replaced by {replaced_by}, so the cluster may no longer have "
            "the data that this run saved"
        )
    elif reached < revision:
        reason = f"this run saved data up to revision {revision}, but the cluster is only at revision {reached}"
        return NewerData(cause="cluster-behind", why=reason, locations=kept)
    else:
        return None
    return NewerData(cause="undetermined", why=reason, locations=kept)


def _trace_revision(cluster_id: int, revision: int, later: Sequence[LaterRun]) -> int | None:
    """Return the ID that cluster ``cluster_id`` has after the ``later`` runs, each of which may have rebuilt it.

    Return None if any of those runs may have lost writes at or below ``revision``.
    """
    remaining = [*later]
    if any(not run.after for run in remaining):
        return None
    while successors := [run for run in remaining if run.before == cluster_id]:
        if any(run.restores or run.kept < revision for run in successors):
            return None
        remaining = [run for run in remaining if run not in successors]
        cluster_id = next((run.after for run in successors if run.after != cluster_id), cluster_id)
    return cluster_id


def _current_revision(cluster_id: int, current: Sequence[DataExtent]) -> int:
    """Return a cluster's latest revision, or 0 if unknown. Use the revisions on disk only if no member is serving."""
    extents = [extent for extent in current if cluster_id and extent.cluster_id == cluster_id]
    return max((extent.revision for extent in [extent for extent in extents if extent.serving] or extents), default=0)


def _snapshot_revision(context: Context, snapshots: Sequence[Location]) -> int:
    for snapshot in snapshots:
        host = context.connections[snapshot.host]
        if db := host.call(data_dir.read_snapshot, snapshot.path, snapshot.host, in_full=False).readable_db:
            return db.revision
    return 0
