"""Add a description of its loss to a plan."""

import contextlib
import secrets
from collections.abc import Iterator, Sequence
from dataclasses import replace

from requorum.hosts.connection import Connection
from requorum.plans.model import Plan
from requorum.runs.losses import reading
from requorum.survey.datafiles.files import DataFiles
from requorum.survey.evidence import timelines
from requorum.survey.evidence.model import DbEvidence, MemberEvidence, Survey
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
    members = _members_of_cluster(survey, plan.cluster_id)
    kept, index = _kept_wal(plan, survey)
    heads = _timeline_heads(survey, members, kept)
    served = plan.restore.counted_to if plan.restore else 0
    revision = records.after if records else _extent(plan)[2]
    guarded = _may_have_rejected_writes(survey, members)
    common = Query(db="", wal_dir="", revision=revision, kept=records, guarded=guarded, budget=budget)

    for member in sorted(members, key=_progress, reverse=True):
        wal_query = replace(common, wal_dir=member.known_log.wal_dir if member.known_log else "")
        query: Query | None = None
        if served:
            query = _live_query(wal_query, member, served)
        elif kept and not timelines.is_on_timeline(member, kept, survey.forks):
            if not _may_be_restored_from(kept, member):
                query = _fork_query(wal_query, member, timelines.find_fork_point(member, kept, survey.forks))
        elif plan.source:
            if any(timelines.is_superseded(member, head, survey.forks) for head in heads):
                wal_query = replace(wal_query, wal_dir="")  # a deposed leader's last entries never took effect
            query = _tail_query(wal_query, member, index)
        if query is not None:
            yield member.host, query


def _members_of_cluster(survey: Survey, cluster_id: int) -> list[MemberEvidence]:
    """Return the members, except those whose WAL belongs to another cluster."""
    return [member for member in survey.members if not member.known_log or member.known_log.cluster_id == cluster_id]


def _may_be_restored_from(kept: MemberEvidence, member: MemberEvidence) -> bool:
    """Return whether ``kept`` began from a snapshot that may hold writes of ``member``'s WAL.

    A restore starts a new WAL, so the point at which the two WALs differ does not show which writes are lost.
    """
    if not (kept.known_log and kept.known_log.restored_at and member.known_log):
        return False
    return kept.known_log.cluster_id != member.known_log.cluster_id or not member.known_log.restored_at


def _timeline_heads(
    survey: Survey, members: Sequence[MemberEvidence], kept: MemberEvidence | None
) -> Sequence[MemberEvidence]:
    """Return the members that continue the timeline of ``kept``, which may itself be a deposed leader."""
    if kept is None:
        return members
    return [member for member in members if timelines.is_on_timeline(kept, member, survey.forks)]


def _may_have_rejected_writes(survey: Survey, members: Sequence[MemberEvidence]) -> bool:
    """Return whether authentication or an alarm may have rejected writes that are in a WAL."""
    dbs = [member.readable_db for member in members] + [snapshot.readable_db for snapshot in survey.snapshots]
    if any(db.auth_enabled or db.alarms for db in dbs if db):
        return True
    return any(member.known_log.auth_enabled_at for member in members if member.known_log)


def _live_query(query: Query, member: MemberEvidence, served: int) -> Query | None:
    """Return the query for a serving member's writes up to revision ``served``, where the plan stopped counting."""
    db = member.sound_db
    if db and member.known_live and member.known_live.leader:
        return replace(query, db=db.path, served=served)
    return None


def _fork_query(query: Query, member: MemberEvidence, fork_point: int) -> Query:
    """Return the query for the writes of a member on another timeline."""
    query = replace(query, revision=-1, index=fork_point - 1)
    if db := _trusted_db(member):
        return replace(query, db=db.path, applied=db.applied_index)
    return query


def _tail_query(query: Query, member: MemberEvidence, index: int) -> Query | None:
    """Return the query for a member's writes after the kept data, which ends at entry ``index`` (-1 if unknown)."""
    if db := _trusted_db(member):
        return replace(query, db=db.path, index=index, applied=db.applied_index)
    if member.known_log and 0 <= index < member.known_log.last_index:
        return replace(query, index=index)
    if member.readable_db and not member.sound_db:  # only a damaged db is left to name the lost keys
        return replace(query, db=member.readable_db.path, wal_dir="")
    return None


def _trusted_db(member: MemberEvidence) -> DbEvidence | None:
    """Return the member's intact db, unless it applied entries twice, which inflates its revisions."""
    db = member.sound_db
    return db if db and not db.reapplied else None


def _progress(member: MemberEvidence) -> tuple[tuple[int, int], int]:
    return member.known_log.last if member.known_log else (0, 0), member.sound_db.revision if member.sound_db else 0


def _kept_wal(plan: Plan, survey: Survey) -> tuple[MemberEvidence | None, int]:
    """Return the member whose WAL the plan follows, if any, and the last entry that is kept, or -1."""
    source, members = plan.source, {member.name: member for member in survey.members if member.known_log}
    if source is None:
        return next((members[name] for name in plan.highest if name in members), None), -1
    cut = plan.restore and plan.restore.at and plan.restore.at.reaches > source.revision
    if source.kind == SNAPSHOT:
        fits = (fit for fit in survey.fits if fit.base == source.base and fit.confirmed and fit.follows in members)
        return next(((members[fit.follows], -1 if cut else fit.index) for fit in fits), (None, -1))
    names = [*(part.member for part in reversed(source.slices)), source.member]
    kept = next((members[name] for name in names if name in members), None)
    return kept, source.to_index if source.to_index and not cut and (kept or source.loss.known) else -1
