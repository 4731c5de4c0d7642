"""Find data that a run keeps and the cluster may lack. Deleting it could lose writes permanently.

Revisions are comparable only within one timeline. So kept data counts as contained in the cluster only if each run since then
kept that timeline at least as far, and the last of them started the cluster that is there now.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

from requorum.evidence.model import DbEvidence
from requorum.hosts.system import files
from requorum.hosts.system.cleanup import TREES
from requorum.reasons import reasons_of
from requorum.run.engine import rollback
from requorum.run.history import data_extent, writes
from requorum.run.history.data_extent import Holding, Location
from requorum.run.history.run_order import LaterRun
from requorum.run.state import journal as journals
from requorum.run.steps.common import verify
from requorum.run.steps.restore import stage
from requorum.run.support.context import Context
from requorum.survey.readers import data_dir

Cause = Literal["rolled-back-writes", "not-recovered", "cluster-behind", "undetermined"]
_DROPPED = ("divergent-writes-lost", "source-chosen-undecided", "v2-keys-dropped")


@dataclass(frozen=True, slots=True, kw_only=True)
class NewerData:
    """Data that the cluster lacks, or may lack. ``why`` explains the ``cause`` to people; ``writes`` is None if not counted."""

    cause: Cause
    why: str
    locations: tuple[Location, ...]
    writes: int | None = None


def kept_data(context: Context) -> tuple[Location, ...]:
    """Return every data dir and snapshot that the run keeps on the reachable hosts."""
    members = data_extent.reachable(context)
    snapshots = [
        Location(host=member.host, path=str(context.work(member) / name))
        for member in members
        for name in context.host(member).call(files.names_in, context.work(member))
        if name.endswith(".db") and name != "empty.db"
    ]
    return (*data_extent.locations(context, TREES, members), *snapshots)


def find(context: Context, current: Sequence[Holding], later: Sequence[LaterRun]) -> NewerData | None:
    """Return the kept data that the cluster may lack, or None if there is none. ``current`` is what the members hold now."""
    journal, plan, kept = context.journal, context.plan, kept_data(context)
    if not kept:
        return None
    if plan.switches:
        return _lacking(kept, plan.cluster_id, _snapshot_revision(context, kept), current, later)
    if journal.state == journals.FINISHED:
        proof = verify.STEP.of(journal)
        revision = proof.revision if proof else 0
        return _lacking(kept, writes.cluster_id_after(journal), revision, current, later) or _not_recovered(context)
    if any(member.host not in journal.absent for member in rollback.open_members(journal)) and (
        journal.state != journals.ROLLED_BACK
    ):
        why = "the run was superseded before it had finished or been rolled back"
        return NewerData(cause="undetermined", why=why, locations=kept)
    return _rolled_back(context, kept, current, later)


def brought_back_by(run: str, revision: int, current: Sequence[Holding], later: Sequence[LaterRun]) -> str:
    """Return the run through which the cluster holds the rolled-back data of ``run`` up to ``revision``, or an empty string."""
    for restore in later:
        if restore.restores == run and 0 < revision <= restore.kept:
            cluster_id = _follow(restore.after, revision, later)
            if cluster_id == data_extent.leading_id(current) and _reached(cluster_id, current) >= revision:
                return restore.run
    return ""


def _rolled_back(
    context: Context, kept: tuple[Location, ...], current: Sequence[Holding], later: Sequence[LaterRun]
) -> NewerData | None:
    plan, members = context.plan, data_extent.reachable(context)
    aside = data_extent.kept(context, data_extent.ROLLED_BACK, members) if writes.may_have_served(context) else []
    counted = writes.set_aside(context, writes.first_revision(context), aside)
    if counted.writes:
        newest = max(aside, key=lambda held: (held.revision, held.whole))
        if newest.whole and brought_back_by(plan.run, newest.revision, current, later):
            return None
        where = data_extent.locations(context, (data_extent.ROLLED_BACK,), members)
        if counted.writes == writes.UNKNOWN:
            why = "its rollback took this data out of service, and the writes in it cannot be counted"
            return NewerData(cause="undetermined", why=why, locations=where)
        why = f"its rollback took {counted} out of service"
        return NewerData(cause="rolled-back-writes", why=why, locations=where, writes=counted.writes)
    # Nothing was written, so the kept data is a copy of the old data or of a backup. It matters only once that is gone.
    if not plan.cluster_id or (not later and any(held.cluster_id == plan.cluster_id for held in current)):
        return None
    return _lacking(kept, plan.cluster_id, writes.source_revision(context.journal), current, later)


def _not_recovered(context: Context) -> NewerData | None:
    """Return the old data of a finished run, unless the run provably kept every write in it."""
    plan = context.plan
    old = data_extent.locations(context, ("old", "copy"), data_extent.reachable(context))
    dropped = stage.audit_of(context.journal).differ or any(reason.code in _DROPPED for reason in reasons_of(plan))
    if old and (plan.loss_at_most > 0 or dropped):
        why = "the old data may hold writes that the recovery did not keep"
        return NewerData(cause="not-recovered", why=why, locations=old)
    if old and plan.loss_at_most < 0:
        why = "the recovery could not prove that it kept every write of the old data"
        return NewerData(cause="undetermined", why=f"{why} ({plan.unproven})" if plan.unproven else why, locations=old)
    return None


def _lacking(
    kept: tuple[Location, ...], cluster_id: int, revision: int, current: Sequence[Holding], later: Sequence[LaterRun]
) -> NewerData | None:
    """Return ``kept``, which goes up to ``revision`` in the cluster ``cluster_id``, unless the cluster now contains that."""
    now = data_extent.leading_id(current)
    reached = _reached(now, current)
    if not revision:
        why = "its revision cannot be read"
    elif not reached:
        why = "no member serves or has a readable db and WAL, so this may be the only usable copy"
    elif _follow(cluster_id, revision, later) != now:
        since = f"run {later[0].run}" if later else "a restore that left no record"
        why = f"the cluster's data has been replaced since, by {since}, and nothing proves that it still includes this"
    elif reached < revision:
        why = f"it goes up to revision {revision}, and the cluster is at revision {reached}"
        return NewerData(cause="cluster-behind", why=why, locations=kept)
    else:
        return None
    return NewerData(cause="undetermined", why=why, locations=kept)


def _follow(cluster_id: int, revision: int, later: Sequence[LaterRun]) -> int | None:
    """Return the id of the cluster that the ``later`` runs carried a revision into, or None if one of them may have lost it."""
    remaining = [*later]
    if any(not run.after for run in remaining):
        return None
    while steps := [run for run in remaining if run.before == cluster_id]:
        if any(run.restores or run.kept < revision for run in steps):
            return None
        remaining = [run for run in remaining if run not in steps]
        cluster_id = next((run.after for run in steps if run.after != cluster_id), cluster_id)
    return cluster_id


def _reached(cluster_id: int, current: Sequence[Holding]) -> int:
    """Return the revision that a cluster serves, else the highest on its disks; 0 if there is none."""
    own = [held for held in current if cluster_id and held.cluster_id == cluster_id]
    return max((held.revision for held in [held for held in own if held.serving] or own), default=0)


def _snapshot_revision(context: Context, snapshots: Sequence[Location]) -> int:
    for snapshot in snapshots:
        db = (
            context.connections[snapshot.host]
            .call(data_dir.read_snapshot, snapshot.path, snapshot.host, in_full=False)
            .db
        )
        if isinstance(db, DbEvidence):
            return db.revision
    return 0
