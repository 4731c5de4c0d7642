"""Check that a member's disk has enough free space and that its files can be renamed, in a plan and in its run."""

from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.base.messages.reasons import reasons_of
from requorum.base.shell.shellwords import quote
from requorum.deployments import kubelet
from requorum.hosts import batching
from requorum.hosts.connection import Connection, Connections
from requorum.hosts.system import files, member_files
from requorum.plans.model import Plan, PlanMember, images_of, suppliers_of
from requorum.runs.support import mirrors, staged_early
from requorum.runs.support.context import Context, parts
from requorum.survey.datafiles.copies import NO_SPACE_HINT
from requorum.survey.evidence.model import Survey

WAL_FILE_BYTES = 64 << 20
"""The size of a WAL file as preallocated by etcd and etcdutl."""
START_BYTES = 2 * WAL_FILE_BYTES
"""The free space that etcd needs to start: the current WAL file and the next one."""
SERVING_RESERVE_BYTES = 512 << 20
"""The space for a serving etcd's next WAL files, and for those of a replay."""
BUILD_SPACE_FACTOR = 3
"""The space that the temporary etcd needs, as a multiple of the db size: a db copy, a snapshot and a WAL."""


def probe_disk(context: Context, member: PlanMember, needed_bytes: int) -> None:
    """Raise RequorumError unless the run can make its changes on a member's disk.

    The member's files must be movable to the work directory, ``needed_bytes`` must fit next to its db, and its
    configuration must be modifiable.
    """
    host = context.host(member)
    config_files = [] if member.role == "keep" else [*map(Path, member.deployment.files)]
    for part in parts(context, member, "old"):
        size = 0 if part.is_wal else needed_bytes
        if reason := batching.expect(
            "", host, member_files.probe_set_aside, Path(part.directory), Path(part.work), size
        ):
            _require_parent(host, member, Path(part.work).parents[1])
            can_skip = context.plan.kind != "replace member" and len(context.plan.members) > 2
            skip_hint = f"; or add `--without {quote(member.name)}` to continue without this member" if can_skip else ""
            raise RequorumError(
                f"{member.name}: {reason}", hint=f"free up space or repair the disk, then rerun the command{skip_hint}"
            )
    if path := batching.expect("", host, member_files.find_immutable, config_files):
        raise RequorumError(
            f"{member.name}: {path} is immutable or append-only (chattr +i or +a), but must be changed to fence "
            "and start etcd",
            hint=f"run `chattr -i -a {quote(path)}`, then rerun the command",
        )


def _require_parent(host: Connection, member: PlanMember, directory: Path) -> None:
    """Raise RequorumError if the directory above a member's files is gone. It may be on a disk that is not mounted."""
    if not host.call(files.check_exists, directory):
        command = f"mkdir -p -m 0755 {quote(str(directory))}"
        raise RequorumError(
            f"{member.name}: {directory} does not exist",
            hint=f"mount its disk if it has one; if it was deleted, then on {member.host}, run `{command}`",
        )


def find_closed_work_dir(host: Connection, member: PlanMember) -> str:
    """Return why a run could not create a member's work directories, or an empty string. Nothing is written."""
    for work in dict.fromkeys((member.place.work, member.place.snap_work, member.place.wal_work)):
        if work and host.has_python and (closed := host.call(member_files.find_closed_ancestor, Path(work))):
            return f"a recovery could not create {work}, because it cannot write to {closed}"
    return ""


def space_needed(context: Context, member: PlanMember) -> int:
    """Return the free disk space, in bytes, that the run needs to prepare a member's data and start its etcd."""
    plan = context.plan
    if member.role in ("leave fenced", "keep") or plan.switches:
        return 0
    if member.role == "start":
        return member.place.used + START_BYTES
    if plan.source is None or not plan.source.db:
        return START_BYTES
    if plan.source.salvage:
        db_size = plan.source.salvage.size
    elif plan.source.host in context.journal.left_out:
        db_size = member.place.used
    else:
        db_size = mirrors.source_reader(context).call(files.read_size, plan.source.db)
    return space_to_build(db_size) if member.name == plan.source_on else db_size + WAL_FILE_BYTES + START_BYTES


def min_free_space(db_size: int, *, builds: bool) -> int:
    """Return the minimum free space, in bytes, that the rebuild steps require for a db of ``db_size`` bytes."""
    return (BUILD_SPACE_FACTOR if builds else 1) * db_size + WAL_FILE_BYTES


def space_to_build(db_size: int) -> int:
    """Return the space, in bytes, that a rebuild uses on the build host for a db of ``db_size`` bytes."""
    return max(2 * db_size + START_BYTES, BUILD_SPACE_FACTOR * db_size) + WAL_FILE_BYTES


def require_space(plan: Plan, survey: Survey) -> None:
    """Raise RequorumError if a member's host or this machine has too little free space for the plan."""
    db_size = _source_size(plan, survey)
    for member in plan.started if plan.source else ():
        needed = min_free_space(db_size, builds=member.name == plan.source_on)
        if member.name == plan.source_on and (mirrors.source_is_packed(plan) or (plan.source and plan.source.salvage)):
            needed += db_size  # the unpacked or salvaged db is sent to the build host
        if member.place.free < needed:
            skip_hint = (
                f"; or add `--without {quote(member.name)}` to continue without this member"
                if len(plan.members) > 2
                else ""
            )
            raise RequorumError(
                f"{member.name}: not enough disk space for the restored data: {needed >> 20} MiB needed, "
                f"{member.place.free >> 20} MiB free at {member.place.data_dir} on {member.host}",
                code="no-space",
                changed="nothing was changed",
                hint=f"free up space on that disk, then rerun the command{skip_hint}",
            )
    if not plan.without_python:
        return
    directory = mirrors.directory(plan)
    needed = space_for_copies(survey, plan.without_python, built=db_size if mirrors.builds_locally(plan) else 0)
    if (free := files.measure_free_space(directory)) < needed:
        raise RequorumError(
            "not enough disk space on this machine to copy the data from the hosts that have no usable Python "
            f"({', '.join(plan.without_python)}): {needed >> 20} MiB needed, {free >> 20} MiB free in "
            f"{directory}",
            code="no-space",
            changed="nothing was changed",
            hint=f"{NO_SPACE_HINT}, or install python3 on those hosts; then rerun the command",
        )


def obstacle_to_early_staging(plan: Plan, survey: Survey, connections: Connections) -> str:
    """Say why the data cannot be built beside a serving cluster without harming it, or return an empty string."""
    db_size, source = _source_size(plan, survey), plan.source
    if source and suppliers_of(source) and plan.without_python:
        return f"{plan.without_python[0]} has no usable Python"
    if source and staged_early.reads_serving_db(plan) and not _can_save_snapshot(plan, survey, source.member):
        return f"requorum may lack the access to take a snapshot of {source.member}"
    for member in plan.started:
        builds = member.name == plan.source_on
        needed = space_to_build(db_size) if builds else min_free_space(db_size, builds=False)
        if member.place.free < needed + SERVING_RESERVE_BYTES:
            return f"{member.name} has only {member.place.free >> 20} MiB free"
        has_pods = images_of(plan, plan.host(member.host))
        if has_pods and kubelet.disk_pressure(connections[member.host], {member.place.data_dir: needed}):
            return f"kubelet on {member.host} may evict pods for lack of disk space"
    return ""


def _can_save_snapshot(plan: Plan, survey: Survey, name: str) -> bool:
    status = next(member.known_live for member in survey.members if member.name == name)
    if status is None or not status.cluster_id or status.denied:  # etcdctl got no answer
        return False
    return all(reason.code != "credentials-unconfirmed" for reason in reasons_of(plan))


def space_for_copies(survey: Survey, hosts: tuple[str, ...], *, built: int) -> int:
    """Return the disk space, in bytes, needed to copy the etcd files from ``hosts`` to this machine.

    ``built`` is the size of the snapshot to be built locally. The total includes that snapshot and the db restored from
    it.
    """
    needed = 2 * built + WAL_FILE_BYTES
    for member in survey.members:
        if member.host in hosts and member.known_place:
            needed += member.known_place.used
    for snapshot in survey.snapshots:
        if snapshot.host in hosts and snapshot.readable_db and not snapshot.packing:  # otherwise it is already here
            needed += snapshot.readable_db.file_size
    return needed


def _source_size(plan: Plan, survey: Survey) -> int:
    """Return the size in bytes of all pages in the recovery source's db, or 0 if it has no db."""
    source = plan.source
    if source and source.salvage:
        return source.salvage.size
    dbs = [(member.host, member.readable_db) for member in survey.members]
    dbs += [(snapshot.host, snapshot.readable_db) for snapshot in survey.snapshots]
    for host, db in dbs:
        if source and db and (host, db.path) == (source.host, source.db):
            return db.total_size
    return 0


SPARE_BYTES = 256 << 20
"""The disk space to leave free when saving a snapshot, because etcd preallocates two WAL files at startup."""
