"""Read how far a member's data goes: what it serves, what is in its data dir, or what a run keeps for it. Changes nothing."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from requorum.errors import RequorumError
from requorum.etcdfiles.faults import EtcdFileError
from requorum.evidence.model import DbEvidence, LiveEvidence, LogEvidence, ReplayResult
from requorum.evidence.ranges import count, within
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import files, processes
from requorum.procedures.model import Plan, PlanMember, parts_of, trees_of
from requorum.run.support.context import Context, folders_of
from requorum.survey.member import shell_fallback
from requorum.survey.member import status as member_status
from requorum.survey.readers import data_dir as data_dir_reader
from requorum.verdict.explain.text import cluster_name

shell_fallback.register()

ROLLED_BACK = "rolled-back"
"""The directory of a run into which a rollback moves the data that was in service."""
UNREADABLE = (RequorumError, EtcdFileError, OSError)


@dataclass(frozen=True, slots=True, kw_only=True)
class Location:
    """A file or directory on a host."""

    host: str
    path: str

    def __str__(self) -> str:
        return f"{self.host}:{self.path}"


@dataclass(frozen=True, slots=True, kw_only=True)
class Holding:
    """One member's data. Ids and ``revision`` are 0 where they cannot be read.

    ``revision`` includes writes that are only in the WAL. ``whole``: the WAL was read to its end, so there is no later write.
    ``exact``: also, every entry that was counted is known to add a revision. ``db`` is None unless it is sound.
    """

    member: PlanMember
    cluster_id: int = 0
    member_id: int = 0
    revision: int = 0
    whole: bool = False
    exact: bool = False
    serving: bool = False
    db: DbEvidence | None = None
    log: LogEvidence | None = None
    tail: ReplayResult | None = None


def reachable(context: Context) -> list[PlanMember]:
    """Return the members whose hosts answer."""
    return [member for member in context.plan.members if member.host not in context.journal.absent]


def current(context: Context, *, verify: bool = False) -> list[Holding]:
    """Return what each reachable member serves, or else has on disk. ``verify``: read a stopped member's db in full."""
    return parallel_map(lambda member: _current(context, member, verify=verify), reachable(context))


def kept(context: Context, name: str, members: Sequence[PlanMember], *, verify: bool = False) -> list[Holding]:
    """Return what the run keeps in the directory ``name``, for those of ``members`` that have one."""

    def read(member: PlanMember) -> Holding:
        (data_dir, _), *_ = trees_of(member, context.plan.run, name)
        wal, _ = parts_of(member, context.plan.run, name)
        return _on_disk(context, member, data_dir, wal.kept, verify=verify, running=False)

    return parallel_map(read, [member for member in members if locations(context, (name,), [member])])


def locations(context: Context, names: Sequence[str], members: Sequence[PlanMember]) -> tuple[Location, ...]:
    """Return those of the run's directories ``names`` that hold a db or a WAL. One that cannot be listed may hold either."""
    found = []
    for member in members:
        for name in names:
            trees = [tree for tree, _ in trees_of(member, context.plan.run, name)]
            wal, db = parts_of(member, context.plan.run, name)
            for tree, folder in ((trees[0], db.kept), (trees[-1], wal.kept)):
                if _has_files(context, member, folder):
                    found.append(Location(host=member.host, path=tree))
    return tuple(dict.fromkeys(found))


def leading_id(holdings: Sequence[Holding]) -> int:
    """Return the cluster id that most members have, or 0. In a tie, one that is being served wins."""
    counts = Counter(holding.cluster_id for holding in holdings if holding.cluster_id)
    served = {holding.cluster_id for holding in holdings if holding.serving}
    return max(counts, key=lambda cluster_id: (counts[cluster_id], cluster_id in served), default=0)


def current_name(plan: Plan, holdings: Sequence[Holding]) -> str:
    """Return the cluster's name as a survey prints it now; every rebuild changes it. Falls back to the plan's."""
    cluster_id = leading_id(holdings)
    return cluster_name(plan.cluster.rpartition("-")[0], cluster_id) if cluster_id else plan.cluster


def is_running(context: Context, member: PlanMember) -> bool:
    """Return whether a process has the member's files open."""
    return bool(context.host(member).call(processes.holders_of, folders_of(member)))


def _has_files(context: Context, member: PlanMember, folder: str) -> bool:
    try:
        return bool(context.host(member).call(files.names_in, Path(folder)))
    except UNREADABLE:
        return True


def _current(context: Context, member: PlanMember, *, verify: bool) -> Holding:
    host = context.host(member)
    try:
        answers = member_status.answers(host, member.config.endpoint)
        status = member_status.ask(host, member.config, context.tools(member)) if answers else None
        served = status if isinstance(status, LiveEvidence) and status.leader else None
        running = served is not None or is_running(context, member)
    except UNREADABLE:
        served, running = None, True
    if served is not None and served.cluster_id:
        holding = Holding(member=member, cluster_id=served.cluster_id, member_id=served.member_id)
    else:  # with authentication enabled, only the WAL shows the cluster id
        holding = _on_disk(context, member, member.place.data_dir, member.place.wal_dir, verify=verify, running=running)
    return replace(holding, revision=served.revision, whole=True, exact=True, serving=True) if served else holding


def _on_disk(
    context: Context, member: PlanMember, data_dir: str, wal_dir: str, *, verify: bool, running: bool
) -> Holding:
    host, in_full = context.host(member), verify and not running
    try:
        db, log, tail = host.call(data_dir_reader.read_member, data_dir, wal_dir, in_full=in_full, live=running)
        if isinstance(tail, ReplayResult) and tail.doubts and not in_full and not running:
            db, log, tail = host.call(data_dir_reader.read_member, data_dir, wal_dir, in_full=True)
    except UNREADABLE:
        return Holding(member=member)
    holding = Holding(member=member)
    if isinstance(log, LogEvidence):
        holding = replace(holding, log=log, cluster_id=log.cluster_id, member_id=log.member_id)
    if not isinstance(db, DbEvidence) or not db.sound:
        return holding
    holding = replace(holding, db=db, revision=db.revision, tail=tail if isinstance(tail, ReplayResult) else None)
    return _with_wal(holding, db, log) if isinstance(log, LogEvidence) else holding


def _with_wal(holding: Holding, db: DbEvidence, log: LogEvidence) -> Holding:
    """Add the writes that the db has not applied. Without a simulated replay, every entry that may be a write counts."""
    if (tail := holding.tail) is not None:
        whole = log.end_is_read and tail.to_index >= log.last_index
        return replace(holding, revision=tail.revision, whole=whole, exact=whole and not tail.doubts)
    first = db.applied_index + 1
    unclassified = max(min(log.classified_above, log.last_index) - db.applied_index, 0)
    writes = count(within(log.possible_writes, first, log.last_index)) + unclassified
    whole = log.end_is_read and not any(run.last >= first for run in log.unreadable)
    return replace(holding, revision=db.revision + writes, whole=whole, exact=whole and not writes)
