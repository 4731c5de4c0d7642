"""Copy packed backups and the files of hosts without Python to this machine, so that a run can read them here.

The copies are disposable: any step can recreate them, on any machine.
"""

import shutil
from collections.abc import Iterable
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.base.messages.hint import Hint, join_hints
from requorum.base.messages.suggestion import suggest
from requorum.base.runtime.state import state_directory
from requorum.etcd import datadir
from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.location import Location, parse_location
from requorum.hosts.parallel import parallel_map
from requorum.hosts.system.files import list_dir
from requorum.plans.model import Plan
from requorum.runs.support.context import Context
from requorum.survey.datafiles import workspace
from requorum.survey.datafiles.copies import Mirror, Unreadable
from requorum.survey.datafiles.failures import NotUnpacked
from requorum.survey.datafiles.files import DataFiles
from requorum.survey.datafiles.workspace import UnpackedConnection
from requorum.verdict.model import Verdict


def directory(plan: Plan) -> Path:
    """Return the directory on this machine for a run's copies of host files.

    The path is not stored in the plan, because a plan that is fetched from a host is untrusted.
    """
    return state_directory().absolute() / "runs" / plan.run / "copies"


def remove(plan: Plan) -> None:
    """Remove any local copies of host files that a killed process left behind."""
    workspace.remove_abandoned()
    shutil.rmtree(directory(plan), ignore_errors=True)


def builds_locally(plan: Plan) -> bool:
    """Return whether the snapshot is built on this machine. That happens if the recovery source's host has no Python."""
    return bool(plan.source_on) and plan.member(plan.source_on).host in plan.without_python


def note(plan: Plan) -> str:
    """Return a notice that dbs and WALs will be copied to this machine, or an empty string if none will be."""
    return " ".join(filter(None, (_copies_note(plan), _unpacking_note(plan), _salvage_note(plan))))


def _salvage_note(plan: Plan) -> str:
    return workspace.copies_note(workspace.TO_SALVAGE) if plan.salvages else ""


def _unpacking_note(plan: Plan) -> str:
    if not plan.packed:
        return ""
    return (
        f"Until the command ends, backups are unpacked on this machine in {workspace.directory()} (mode 0700). They "
        "contain every Secret."
    )


def _copies_note(plan: Plan) -> str:
    if not plan.without_python:
        return ""
    return (
        f"No usable Python on {', '.join(plan.without_python)}. The dbs and WALs will be copied from there to "
        f"{directory(plan)} (mode 0700) on this machine and read in full. The copies contain every Secret. They "
        "are deleted before any member's data is moved. If you resume the run from another machine, the copies "
        f"go to that machine's state directory. {builder_note(plan)}"
    ).strip()


def builder_note(plan: Plan) -> str:
    """Return a note for the operator if the recovery snapshot is built on this machine, or else an empty string."""
    if not builds_locally(plan):
        return ""
    return (
        "The recovery snapshot is built and checked on this machine, but the temporary etcd used for the build "
        f"runs on {plan.member(plan.source_on).host}."
    )


def replan_hint(plan: Plan, verdict: Verdict) -> Hint:
    """Return the hint to show when a full read of the copied dbs and WALs contradicts the plan.

    The files were copied from hosts without Python. Planning cannot read those hosts' dbs in full, so simply planning
    again would produce the same plan.
    """
    rollback_hint = Hint("run ", suggest("rollback", plan.run), " to lift the fences")
    python_hint = (
        f"install python3 on {', '.join(plan.without_python)} so that requorum can read the dbs in full when it "
        "makes a new plan"
    )
    recoveries = [suggest("recover", "--source", source.id) for source in verdict.sources[:3]]
    choices = join_hints((command.when("after the rollback") for command in recoveries), " or ")
    return Hint(rollback_hint, f"; then {python_hint}") + (
        Hint(", or run ", choices, " to choose which data to keep") if choices else ""
    )


def mirror_of(context: Context, host: str) -> Mirror | None:
    """Return the local mirror of a host's files, or None if the host has Python or the plan does not allow copies."""
    if host not in context.plan.without_python or context.connections[host].has_python:
        return None

    def report_progress(name: str, done: int, size: int) -> None:
        context.check_interrupt()
        context.on_transfer(name, done, size)

    return context.copies.mirror(context.connections[host], directory(context.plan), report_progress)


def reader(context: Context, host: str, *, files: Iterable[str | Path] = (), dirs: Iterable[str] = ()) -> Connection:
    """Return a connection that can read the given paths of a host, copying them locally if the host has no Python.

    If the files cannot be copied because they are unreadable, return the direct connection to the host. The caller then
    gets the error when it reads them.
    """
    mirror = mirror_of(context, host)
    if mirror is None:
        return context.connections[host]
    try:
        for path in files:
            mirror.copy_file(path)
        for path in dirs:
            mirror.copy_directory(path)
    except Unreadable:
        return context.connections[host]
    return mirror


def source_is_packed(plan: Plan) -> bool:
    """Return whether the recovery source's db is unpacked on this machine."""
    return plan.source is not None and str(Location(plan.source.host, plan.source.db)) in plan.packed


def source_reader(context: Context) -> Connection:
    """Return a connection from which the recovery source's db can be read or copied, unpacking it if necessary."""
    source = context.source
    if source.salvage:
        return UnpackedConnection(LocalConnection(), {source.db: context.files.salvaged(source.salvage.sha256)})
    if source.member or not source.db:
        return context.files.host(source.host)
    _unpack(context, Location(source.host, source.db))
    return context.files.open(source.host, source.db)


def _unpack(context: Context, backup: Location) -> None:
    """Unpack a backup unless it is plain. Raises RequorumError, with the advice in its message, on failure."""
    try:
        context.files.contents(context.files.host(backup.host), backup.path)
    except NotUnpacked as err:
        raise RequorumError(f"{backup}: {err.cause}", code=err.code) from err


def _is_directory(context: Context, location: Location) -> bool:
    return bool(context.files.host(location.host).call(list_dir, Path(location.path)))


def survey_files(context: Context) -> DataFiles:
    """Return the files through which every member and snapshot of the plan can be read in full.

    Raises RequorumError if a backup that was unpacked for the plan cannot be unpacked now, as in a resume without
    `--identity`. The survey would take it for lost.
    """
    plan, names = context.plan, context.connections.names()
    snapshots = [parse_location(snapshot, names) for snapshot in plan.snapshots if snapshot not in plan.packed]
    for backup in (parse_location(name, names) for name in plan.packed):
        prunable = backup.data_origin == "stored-backup" and not (plan.source and plan.source.db == backup.path)
        if backup.host not in context.journal.left_out and not prunable:
            _unpack(context, backup)

    def copy(host: str) -> Connection:
        disks = [member.place for member in (*plan.members, *plan.only_read) if member.host == host]
        layouts = [datadir.layout_of(disk.data_dir, disk.wal_dir) for disk in disks]
        return reader(
            context,
            host,
            files=[item.path for item in snapshots if item.host == host and not _is_directory(context, item)],
            dirs=[path for layout in layouts for path in (layout.snap_dir, layout.wal_dir)],
        )

    readers = parallel_map(copy, [host for host in plan.without_python if host not in context.journal.left_out])
    return context.files.through({mirror.name: mirror for mirror in readers if isinstance(mirror, Mirror)})
