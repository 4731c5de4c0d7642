"""Add a description of its loss to a plan."""

import contextlib
import secrets
from collections.abc import Iterator
from dataclasses import replace

from requorum.datafiles.files import DataFiles
from requorum.evidence import timelines
from requorum.evidence.model import MemberEvidence, Survey
from requorum.history.losses import reading
from requorum.hosts.connection import Connection
from requorum.procedures.model import Plan
from requorum.survey.readers.lost_keys import Kept, Query, read_kept
from requorum.verdict.model import SNAPSHOT

BUDGET = 100_000
OUTAGE_BUDGET = 20_000
"""The number of records to read while the run keeps etcd stopped."""


def add_to(plan: Plan, survey: Survey, files: DataFiles, agreed: Plan | None = None) -> Plan:
    """Return ``plan`` with ``lost_writes`` set, if they can be read. After fencing, pass the ``agreed`` plan."""
    at_most, exact, _ = _extent(plan)
    if not at_most:
        return plan
    if agreed and agreed.lost_writes and at_most > 0 and _extent(agreed) == _extent(plan):
        return replace(plan, lost_writes=agreed.lost_writes)
    ours: list[tuple[Connection, Query]] = []
    forked: list[tuple[Connection, Query]] = []
    budget = OUTAGE_BUDGET if agreed else BUDGET
    for host, query in _queries(plan, survey, _kept_records(plan, files, budget), budget):
        (forked if query.revision < 0 else ours).append((files.host(host), query))
    return replace(plan, lost_writes=reading.describe(ours, at_most, exact=exact, forked=forked))


def _extent(plan: Plan) -> tuple[int, bool, int]:
    """Return the bound on the loss, whether it is exact, and the last of the members' revisions that is kept."""
    source, restore = plan.source, plan.restore
    if source is None:
        return plan.loss_at_most, False, plan.least_revision
    loss = restore.discarded if restore else source.loss
    return loss.at_most, loss.exact, restore.lineage.shared if restore and restore.lineage.diverged else source.revision


def _kept_records(plan: Plan, files: DataFiles, budget: int) -> Kept | None:
    """Return a diverged snapshot's records after the last revision known to be shared. The cluster may share more."""
    source, shared = plan.source, _extent(plan)[2]
    if source is None or shared >= source.revision:
        return None
    with contextlib.suppress(Exception):  # a description must never stop a restore
        if not source.slices:
            host = files.open(source.host, source.db)
            wanted = Kept(after=shared, last=source.revision, salt=secrets.token_bytes(32))
            return host.call(read_kept, source.db, wanted, budget)
    return Kept(after=source.revision, last=source.revision)


def _queries(plan: Plan, survey: Survey, records: Kept | None, budget: int) -> Iterator[tuple[str, Query]]:
    """Yield the places that may hold the lost writes, each with its host, most promising first.

    A query for another timeline has no revision, because only the entry at which it forked is known.
    """
    members = [member for member in survey.members if not member.wal or member.wal.cluster_id == plan.cluster_id]
    dbs = [holder.readable_db for holders in (members, survey.snapshots) for holder in holders if holder.readable_db]
    guarded = any(db.auth_enabled or db.alarms for db in dbs) or any(
        member.wal and member.wal.auth_enabled_at for member in members
    )
    kept, index = _kept_wal(plan, survey)
    # The member whose data is kept may itself be a deposed leader.
    heads = [member for member in members if not kept or timelines.is_on_timeline(kept, member, survey.forks)]
    served = plan.restore.counted_to if plan.restore else 0
    revision = records.after if records else _extent(plan)[2]
    common = Query(db="", wal_dir="", revision=revision, kept=records, guarded=guarded, budget=budget)
    for member in sorted(members, key=_progress, reverse=True):
        db, query = member.sound_db, replace(common, wal_dir=member.wal.wal_dir if member.wal else "")
        if served:
            if db and member.status and member.status.leader:
                yield member.host, replace(query, db=db.path, served=served)
        elif kept and not timelines.is_on_timeline(member, kept, survey.forks):
            query = replace(query, revision=-1, index=timelines.find_fork_point(member, kept, survey.forks) - 1)
            if db and not db.reapplied:
                query = replace(query, db=db.path, applied=db.applied_index)
            yield member.host, query
        elif plan.source:
            if any(timelines.is_superseded(member, other, survey.forks) for other in heads):
                query = replace(query, wal_dir="")  # a deposed leader's last entries never took effect
            if db and not db.reapplied:
                yield member.host, replace(query, db=db.path, index=index, applied=db.applied_index)
            elif member.wal and 0 <= index < member.wal.last_index:
                yield member.host, replace(query, index=index)
            elif member.readable_db and not db:
                yield member.host, replace(common, db=member.readable_db.path)


def _progress(member: MemberEvidence) -> tuple[tuple[int, int], int]:
    return member.wal.last if member.wal else (0, 0), member.sound_db.revision if member.sound_db else 0


def _kept_wal(plan: Plan, survey: Survey) -> tuple[MemberEvidence | None, int]:
    """Return the member whose WAL the plan follows, if any, and the last entry that is kept, or -1."""
    source, members = plan.source, {member.name: member for member in survey.members if member.wal}
    if source is None:
        return next((members[name] for name in plan.highest if name in members), None), -1
    cut = plan.restore and plan.restore.at and plan.restore.at.reaches > source.revision
    if source.kind == SNAPSHOT:
        fits = (fit for fit in survey.fits if fit.base == source.base and fit.confirmed and fit.follows in members)
        return next(((members[fit.follows], -1 if cut else fit.index) for fit in fits), (None, -1))
    names = [*(part.member for part in reversed(source.slices)), source.member]
    kept = next((members[name] for name in names if name in members), None)
    return kept, source.to_index if source.to_index and not cut and (kept or source.loss.known) else -1
