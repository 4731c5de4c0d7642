"""Count the client writes made since a run put its data into service. A revision bump does not count as a write."""

import contextlib
from collections.abc import Sequence
from dataclasses import dataclass

from requorum.etcd import datadir
from requorum.etcd.raft import identity
from requorum.plans.losses import LostWrites
from requorum.plans.model import Plan
from requorum.runs.history import data_extent
from requorum.runs.history.data_extent import DataExtent
from requorum.runs.losses import reading
from requorum.runs.state.journal import Journal
from requorum.runs.steps.common import verify
from requorum.runs.steps.restore import build_snapshot, drop_leased_keys, stage
from requorum.runs.support import lost_writes
from requorum.runs.support.context import Context
from requorum.survey.readers import data_dir
from requorum.survey.readers.lost_keys import Query
from requorum.verdict.cluster.wal_checks import majority

UNKNOWN = -1


@dataclass(frozen=True, slots=True, kw_only=True)
class Count:
    """A number of writes, or :data:`UNKNOWN`. ``exact`` is false if the number was only estimated from the WAL entries."""

    writes: int = 0
    exact: bool = True

    def __str__(self) -> str:
        if self.writes == UNKNOWN:
            return "an unknown number of writes"
        return f"{'' if self.exact else 'about '}{self.writes} write{'' if self.writes == 1 else 's'}"


def cluster_id_after(journal: Journal) -> int:
    """Return the ID of the cluster that the run starts, even if that cluster has not been verified yet."""
    plan = journal.plan
    if proof := verify.STEP.result_in(journal):
        return int(proof.cluster_id, 16)
    if plan.kind != "rebuild":
        return plan.cluster_id
    members = [member for member in plan.members if member.role != "leave fenced"]
    return identity.cluster_id(identity.member_id(member.config.peer_urls, plan.token) for member in members)


def source_revision(journal: Journal) -> int:
    """Return the revision of the data that the run starts from, before any bump."""
    built = build_snapshot.STEP.result_in(journal, journal.plan.source_on)
    return built.revision if built and built.revision else max(journal.plan.least_revision - journal.plan.bump, 0)


def quorum(plan: Plan) -> int:
    """Return the quorum size for the members that the run puts into service."""
    return majority(len(plan.started) + sum(bool(member.rejoins) for member in plan.members))


def may_have_served(context: Context) -> bool:
    """Return whether the members may have accepted client writes that a rollback of this run would revert."""
    if context.plan.kind == "replace member":
        return False  # a rollback removes only a learner, and the other members have every write
    return any(step.kind in ("configure", "start") for step in context.begun_steps())  # lifting a fence may start etcd


def first_revision(context: Context) -> int:
    """Return the revision at which the run's members started.

    The cluster verification may have seen a higher revision, because clients can write as soon as etcd has started.
    """
    plan, proof = context.plan, verify.STEP.result_in(context.journal)
    if not may_have_served(context) or (proof and proof.revision == plan.least_revision):
        return plan.least_revision
    if plan.kind == "rebuild":
        # No client made the writes that drop leased keys.
        first = _restored_revision(context) + drop_leased_keys.dropped_in(context.journal).revisions
        return min(first, proof.revision) if proof else first
    if proof is None:
        return plan.least_revision
    copies = data_extent.read_kept(context, "copy", data_extent.reachable_members(context))
    if len(copies) < len(plan.started) or not all(copy.complete for copy in copies):
        return proof.revision
    return min(proof.revision, max(plan.least_revision, *(copy.revision for copy in copies)))


def count_in_service(context: Context, first: int, current: Sequence[DataExtent]) -> Count:
    """Count the writes after revision ``first`` in the members' current data, whether live or on disk."""
    if not may_have_served(context):
        return Count()
    expected, started = (0, cluster_id_after(context.journal)), context.plan.started
    return _count([extent for extent in current if extent.member in started and extent.cluster_id in expected], first)


def count_set_aside(context: Context, first: int, kept: Sequence[DataExtent]) -> Count:
    """Count the writes after revision ``first`` in the data that a rollback set aside.

    If no write is found but too few WALs were fully readable to be sure, the count is :data:`UNKNOWN` instead of zero.
    """
    if not kept or not may_have_served(context):
        return Count()
    if data_extent.dominant_cluster_id(kept) not in (0, cluster_id_after(context.journal)):
        return Count(writes=UNKNOWN, exact=False)  # another cluster's revisions include its own bump
    counted, complete_count = _count(kept, first), sum(extent.complete for extent in kept)
    if not counted.writes and complete_count < min(len(kept), quorum(context.plan)):
        return Count(writes=UNKNOWN, exact=False)
    if context.plan.kind == "start as is" and 0 <= counted.writes < context.journal.discarded:
        return Count(writes=context.journal.discarded)  # counted while the copies still showed the first revision
    return counted


def describe(context: Context, first: int, extents: Sequence[DataExtent], count: Count) -> LostWrites | None:
    """Name what the ``count`` writes after revision ``first`` changed, if they can be read."""
    if not count.writes:
        return None
    queries, expected = [], (0, cluster_id_after(context.journal))
    for extent in sorted(extents, key=lambda extent: -extent.revision):
        member, db = extent.member, extent.db
        if member in context.plan.started and extent.cluster_id in expected and (db or extent.serving):
            query = Query(
                db=db.path if db else datadir.layout_of(member.place.data_dir).db,
                wal_dir=extent.wal.wal_dir if extent.wal else member.place.wal_dir if extent.serving else "",
                revision=first,
                applied=db.applied_index if db else 0,
                served=extent.revision if extent.serving else 0,
                guarded=bool(db and (db.auth_enabled or db.alarms)),
                budget=lost_writes.BUDGET,
            )
            queries.append((context.host(member), query))
    return reading.describe(queries, count.writes, exact=count.exact)


def _count(extents: Sequence[DataExtent], first: int) -> Count:
    newest = max(extents, key=lambda extent: (extent.revision, extent.exact), default=None)
    if newest is None or not newest.revision:
        return Count(writes=UNKNOWN, exact=False)
    return Count(writes=max(newest.revision - first, 0), exact=newest.exact)


def _restored_revision(context: Context) -> int:
    """Return the revision of the restored db, including the revision bump.

    A restore adds the bump to the revision of the snapshot's last key-value record. If the snapshot was compacted at its
    latest revision, that record can be older than the snapshot's own revision.
    """
    plan = context.plan
    staged = stage.STEP.result_in(context.journal, plan.source_on)
    if plan.bump and staged and staged.snapshot:
        return staged.snapshot.last_record + plan.bump
    # Older releases kept the snapshot instead.
    builder = next((member for member in data_extent.reachable_members(context) if member.name == plan.source_on), None)
    if plan.bump and builder is not None:
        path = str(context.work_dir(builder) / "source.db")
        with contextlib.suppress(*data_extent.READ_ERRORS):
            if db := context.host(builder).call(data_dir.read_snapshot, path, builder.host, in_full=False).sound_db:
                return db.last_revision + plan.bump
    return source_revision(context.journal) + plan.bump
