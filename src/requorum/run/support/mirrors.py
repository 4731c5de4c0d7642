"""What a run copies to this machine from hosts without Python, where it keeps the copies, and how the plan says so.

The copies are never a run's only record of anything: any step can make them again, on any machine.
"""

import shutil
from collections.abc import Iterable
from pathlib import Path

from requorum.etcdfiles import datadir
from requorum.hosts.connection import Connection, Connections
from requorum.hosts.location import location
from requorum.hosts.parallel import parallel_map
from requorum.procedures.model import Plan
from requorum.run.support.context import Context
from requorum.shellwords import quote
from requorum.state import state_folder
from requorum.survey.member.copies import Mirror, Mirrored, Unreadable
from requorum.verdict.model import Verdict


def directory(plan: Plan) -> Path:
    """Return the directory for a run's copies. It is never taken from a plan, which may have come from a host."""
    return state_folder().absolute() / "runs" / plan.run / "copies"


def remove(plan: Plan) -> None:
    """Remove the directory that a killed process left. It holds dead links on Linux, and the copies themselves on macOS."""
    shutil.rmtree(directory(plan), ignore_errors=True)


def builds_here(plan: Plan) -> bool:
    """Return whether this machine builds the source, because the host that holds it has no Python."""
    return bool(plan.source_on) and plan.member(plan.source_on).host in plan.without_python


def note(plan: Plan) -> str:
    """Return what the operator must know about the copies; empty if the plan makes none."""
    if not plan.without_python:
        return ""
    return (
        f"No usable Python on {', '.join(plan.without_python)}. Their dbs and WALs, which hold every Secret, are copied to "
        f"{directory(plan)} (mode 0700) on this machine, read in full, and removed before any data is moved. "
        f"Another machine that resumes the run uses its own state directory. {built_by(plan)}"
    ).strip()


def built_by(plan: Plan) -> str:
    """Return a sentence that says where the source is built; empty if a host does that alone."""
    if not builds_here(plan):
        return ""
    return f"This machine builds and checks the source; etcd itself runs only on {plan.member(plan.source_on).host}."


def way_back(plan: Plan, verdict: Verdict) -> str:
    """Return what to do when the copies show more than the plan knew. A new plan alone would say the same again."""
    back = f"requorum rollback {plan.run} lifts the fences"
    python = f"install python3 on {', '.join(plan.without_python)}, so that a new plan reads their dbs in full"
    choices = " or ".join(f"requorum recover --source {quote(source.id)}" for source in verdict.sources[:3])
    return f"{back}; then {python}" + (f", or choose what to keep: {choices}" if choices else "")


def of(context: Context, host: str) -> Mirror | None:
    """Return a host's mirror; None if it reads its own files, or the plan did not announce copies of them."""
    if host not in context.plan.without_python or context.connections[host].has_python:
        return None

    def tell(name: str, done: int, size: int) -> None:
        context.go_on()
        context.moved(name, done, size)

    return context.copies.mirror(context.connections[host], directory(context.plan), tell)


def reader(context: Context, host: str, *, files: Iterable[str | Path] = (), dirs: Iterable[str] = ()) -> Connection:
    """Return a connection that can read these files and directories of a host, after copying them if it has no Python.

    If the host's disk does not return them, the result is the host itself: its shell reports what is wrong with them.
    """
    mirror = of(context, host)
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


def for_survey(context: Context) -> Connections:
    """Return connections that can read every member and snapshot of the plan in full."""
    plan = context.plan
    snapshots = [location(named, context.connections.names()) for named in plan.snapshots]

    def copy(host: str) -> Connection:
        places = [member.place for member in (*plan.members, *plan.only_read) if member.host == host]
        layouts = [datadir.layout_of(place.data_dir, place.wal_dir) for place in places]
        return reader(
            context,
            host,
            files=[snapshot.path for snapshot in snapshots if snapshot.host == host],
            dirs=[path for layout in layouts for path in (layout.snap_dir, layout.wal_dir)],
        )

    readers = parallel_map(copy, [host for host in plan.without_python if host not in context.journal.left_out])
    return Mirrored(context.connections, {mirror.name: mirror for mirror in readers if isinstance(mirror, Mirror)})
