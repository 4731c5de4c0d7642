"""Read the IDs and latest revision of a member's data from a running etcd, a data dir or a set-aside copy."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.etcd.faults import EtcdFileError
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system import files
from requorum.plans.model import Plan, PlanMember, dir_pairs, stored_trees
from requorum.runs.support.context import Context, is_running
from requorum.survey.evidence.model import DbEvidence, LogEvidence, ReplayResult, known
from requorum.survey.evidence.ranges import count, within
from requorum.survey.member import shell_fallback
from requorum.survey.member import status as member_status
from requorum.survey.readers import data_dir as data_dir_reader
from requorum.verdict.explain.text import cluster_name

shell_fallback.register()

ROLLED_BACK = "rolled-back"
"""The subdirectory of a run's work directory into which a rollback moves the data that was in service."""
READ_ERRORS = (RequorumError, EtcdFileError, OSError)


@dataclass(frozen=True, slots=True, kw_only=True)
class Location:
    """A file or directory on a host."""

    host: str
    path: str

    def __str__(self) -> str:
        return f"{self.host}:{self.path}"


@dataclass(frozen=True, slots=True, kw_only=True)
class DataExtent:
    """The identity and latest revision of one member's data. The IDs and the revision are 0 if they cannot be read.

    - ``revision``: the latest revision, including writes that are only in the WAL.
    - ``complete``: the WAL was read to its end, so no write was missed.
    - ``exact``: ``complete`` is true, and ``revision`` is exact rather than estimated from the number of WAL entries.
    - ``db``: the db, or None if it is damaged or unreadable.
    """

    member: PlanMember
    cluster_id: int = 0
    member_id: int = 0
    revision: int = 0
    complete: bool = False
    exact: bool = False
    serving: bool = False
    db: DbEvidence | None = None
    wal: LogEvidence | None = None
    replay: ReplayResult | None = None


def reachable_members(context: Context) -> list[PlanMember]:
    """Return the members whose hosts respond."""
    return [member for member in context.plan.members if member.host not in context.journal.absent]


def read_current(context: Context, *, verify: bool = False) -> list[DataExtent]:
    """Return the IDs and revision of each reachable member, from etcd if it is serving and otherwise from disk.

    With ``verify``, the db of a stopped member is read in full.
    """
    return parallel_map(lambda member: _read_member(context, member, verify=verify), reachable_members(context))


def read_kept(context: Context, name: str, members: Sequence[PlanMember], *, verify: bool = False) -> list[DataExtent]:
    """Return the IDs and revision of the data that the run kept for each member.

    ``name`` is the run's subdirectory that holds the data. Members with no data there are omitted.
    """

    def read(member: PlanMember) -> DataExtent:
        (data_dir, _), *_ = stored_trees(member, context.plan.run, name)
        wal, _ = dir_pairs(member, context.plan.run, name)
        return _read_disk(context, member, data_dir, wal.kept, verify=verify, running=False)

    return parallel_map(read, [member for member in members if locations(context, (name,), [member])])


def locations(context: Context, names: Sequence[str], members: Sequence[PlanMember]) -> tuple[Location, ...]:
    """Check the run's subdirectories given by ``names``, and return those that contain a db or a WAL.

    A directory that cannot be listed is also returned.
    """
    nonempty = []
    for member in members:
        for name in names:
            trees = [tree for tree, _ in stored_trees(member, context.plan.run, name)]
            wal, db = dir_pairs(member, context.plan.run, name)
            for tree, directory in ((trees[0], db.kept), (trees[-1], wal.kept)):
                if _has_files(context, member, directory):
                    nonempty.append(Location(host=member.host, path=tree))
    return tuple(dict.fromkeys(nonempty))


def dominant_cluster_id(extents: Sequence[DataExtent]) -> int:
    """Return the most common cluster ID among the members, or 0. In a tie, a serving cluster wins."""
    counts = Counter(extent.cluster_id for extent in extents if extent.cluster_id)
    served = {extent.cluster_id for extent in extents if extent.serving}
    return max(counts, key=lambda cluster_id: (counts[cluster_id], cluster_id in served), default=0)


def current_name(plan: Plan, extents: Sequence[DataExtent]) -> str:
    """Return the cluster's current name, which changes with every rebuild. Fall back to the name in the plan."""
    cluster_id = dominant_cluster_id(extents)
    return cluster_name(plan.cluster.rpartition("-")[0], cluster_id) if cluster_id else plan.cluster


def _has_files(context: Context, member: PlanMember, directory: str) -> bool:
    try:
        return bool(context.host(member).call(files.list_dir, Path(directory)))
    except READ_ERRORS:
        return True


def _read_member(context: Context, member: PlanMember, *, verify: bool) -> DataExtent:
    host = context.host(member)
    try:
        responds = member_status.is_listening(host, member.config.endpoint)
        status = known(member_status.query(host, member.config, context.binaries_of(member))) if responds else None
        served = status if status and status.leader else None
        running = served is not None or is_running(context, member)
    except READ_ERRORS:
        served, running = None, True
    if served is not None and served.cluster_id:
        extent = DataExtent(member=member, cluster_id=served.cluster_id, member_id=served.member_id)
    else:  # with authentication enabled, only the WAL shows the cluster id
        extent = _read_disk(
            context, member, member.place.data_dir, member.place.wal_dir, verify=verify, running=running
        )
    return replace(extent, revision=served.revision, complete=True, exact=True, serving=True) if served else extent


def _read_disk(
    context: Context, member: PlanMember, data_dir: str, wal_dir: str, *, verify: bool, running: bool
) -> DataExtent:
    host, in_full = context.host(member), verify and not running
    try:
        db, wal, replay = host.call(data_dir_reader.read_member, data_dir, wal_dir, in_full=in_full, live=running)
        if isinstance(replay, ReplayResult) and replay.doubts and not in_full and not running:
            db, wal, replay = host.call(data_dir_reader.read_member, data_dir, wal_dir, in_full=True)
    except READ_ERRORS:
        return DataExtent(member=member)
    extent = DataExtent(member=member)
    if isinstance(wal, LogEvidence):
        extent = replace(extent, wal=wal, cluster_id=wal.cluster_id, member_id=wal.member_id)
    if not isinstance(db, DbEvidence) or not db.sound:
        return extent
    extent = replace(extent, db=db, revision=db.revision, replay=known(replay))
    return _with_wal(extent, db, extent.wal) if extent.wal else extent


def _with_wal(extent: DataExtent, db: DbEvidence, wal: LogEvidence) -> DataExtent:
    """Return ``extent`` with its revision advanced past the WAL entries that the db has not applied.

    If the WAL could not be replayed, assume that every entry that may be a write adds one revision.
    """
    if (replay := extent.replay) is not None:
        complete = wal.end_is_read and replay.to_index >= wal.last_index
        return replace(extent, revision=replay.revision, complete=complete, exact=complete and not replay.doubts)
    first = db.applied_index + 1
    unclassified = max(min(wal.classified_above, wal.last_index) - db.applied_index, 0)
    writes = count(within(wal.possible_writes, first, wal.last_index)) + unclassified
    complete = wal.end_is_read and not any(entries.last >= first for entries in wal.unreadable)
    return replace(extent, revision=db.revision + writes, complete=complete, exact=complete and not writes)
