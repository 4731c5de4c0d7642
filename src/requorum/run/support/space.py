"""Refuse a recovery at planning time if a later step would run out of disk space."""

from requorum.datafiles.copies import NO_SPACE_HINT
from requorum.errors import RequorumError
from requorum.evidence.model import Survey
from requorum.hosts.system import files
from requorum.procedures.model import Plan
from requorum.run.support import disk_probe, mirrors
from requorum.shellwords import quote


def require_space(plan: Plan, survey: Survey) -> None:
    """Raise RequorumError if a member's host or this machine has too little free space for the plan."""
    db_size = _source_size(plan, survey)
    for member in plan.started if plan.source else ():
        needed = disk_probe.min_free_space(db_size, builds=member.name == plan.source_on)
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


def space_for_copies(survey: Survey, hosts: tuple[str, ...], *, built: int) -> int:
    """Return the disk space, in bytes, needed to copy the etcd files from ``hosts`` to this machine.

    ``built`` is the size of the snapshot to be built locally. The total includes that snapshot and the db restored from
    it.
    """
    needed = 2 * built + disk_probe.WAL_FILE_BYTES
    for member in survey.members:
        if member.host in hosts and member.layout:
            needed += member.layout.used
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
