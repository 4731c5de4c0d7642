"""Refuse, at plan time, a recovery that a later step would stop for lack of disk space."""

from requorum.errors import RequorumError
from requorum.evidence.model import DbEvidence, Survey
from requorum.hosts.system import files
from requorum.procedures.model import Plan
from requorum.run.support import disk_probe, mirrors
from requorum.shellwords import quote
from requorum.survey.member.copies import ROOM_HINT


def require_room(plan: Plan, survey: Survey) -> None:
    """Raise RequorumError if a member's disk, or this machine's, is too full for the plan."""
    db = _source_size(plan, survey)
    for member in plan.started if plan.source else ():
        need = disk_probe.least_room(db, builds=member.name == plan.source_on)
        if member.place.free < need:
            without = f"; or go on without it: --without {quote(member.name)}" if len(plan.members) > 2 else ""
            raise RequorumError(
                f"{member.name}: no room for the restored data: {need >> 20} MiB needed, {member.place.free >> 20} MiB free "
                f"beside {member.place.data_dir} on {member.host}",
                code="no-space",
                changed="nothing was changed",
                hint=f"make room there, then rerun the command{without}",
            )
    if not plan.without_python:
        return
    directory = mirrors.directory(plan)
    need = room_for_copies(survey, plan.without_python, built=db if mirrors.builds_here(plan) else 0)
    if (free := files.free_bytes(directory)) < need:
        raise RequorumError(
            f"no room on this machine for the data of {', '.join(plan.without_python)} (no usable Python there): "
            f"{need >> 20} MiB needed, {free >> 20} MiB free in {directory}",
            code="no-space",
            changed="nothing was changed",
            hint=f"{ROOM_HINT}, or install python3 on those hosts; then rerun the command",
        )


def room_for_copies(survey: Survey, hosts: tuple[str, ...], *, built: int) -> int:
    """Return the bytes needed here for the files of some hosts, and for a source of ``built`` bytes and its restored db."""
    need = 2 * built + disk_probe.LOG_BYTES
    for member in survey.members:
        if member.host in hosts and member.layout:
            need += member.layout.used
    for snapshot in survey.snapshots:
        if snapshot.host in hosts and snapshot.readable_db:
            need += snapshot.readable_db.file_size
    return need


def _source_size(plan: Plan, survey: Survey) -> int:
    """Return the bytes of pages in the db that the source begins with; 0 if it begins empty."""
    source = plan.source
    dbs = [(member.host, member.db) for member in survey.members]
    dbs += [(snapshot.host, snapshot.db) for snapshot in survey.snapshots]
    for host, db in dbs:
        if source and isinstance(db, DbEvidence) and (host, db.path) == (source.host, source.db):
            return db.total_size
    return 0
