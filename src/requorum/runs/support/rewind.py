"""Find the route of a restore to a revision, and cut a db back to that revision on the build host."""

from pathlib import Path

from requorum.base import interfaces
from requorum.base.errors import Refused, RequorumError
from requorum.base.messages.hint import Hint
from requorum.base.messages.suggestion import suggest
from requorum.etcd.faults import EtcdFileError
from requorum.etcd.mvcc import rewind
from requorum.hosts import transfer
from requorum.hosts.connection import LocalConnection
from requorum.hosts.system import files
from requorum.plans import restore
from requorum.plans.model import PlanMember
from requorum.plans.route import Route
from requorum.runs.support import mirrors
from requorum.runs.support.context import Context
from requorum.runs.workbench.rewind import write_db
from requorum.survey.evidence.codes import KEY_CODES
from requorum.survey.evidence.stores import ArchivedWal
from requorum.survey.snapshots import archives
from requorum.verdict.model import Verdict


def require_route(finder: "interfaces.objects.Finder", verdict: Verdict, location: str) -> Route:
    """Return the route from the snapshot at ``location`` or, if that is empty, from the members. Raises Refused."""
    snapshot = restore.usable_snapshot(finder.survey, verdict, location) if location else None
    route = finder.from_snapshot(snapshot, named=True) if snapshot else finder.from_members()
    if route is None:
        raise interfaces.objects.out_of_reach(finder, location, snapshot.sound_db if snapshot else None)
    return route


def require_archived_route(
    finder: "interfaces.objects.Finder", verdict: Verdict, backup: str, index: int, *, partial: bool = False
) -> tuple[Route, ArchivedWal]:
    """Return the route from a stored backup to an entry of the WAL archive. Raises RequorumError.

    With ``partial``, it may end earlier, at a missing or damaged object.
    """
    snapshot = restore.usable_snapshot(finder.survey, verdict, backup)
    archive = archives.read(finder.files, backup, index)
    alone = Hint("to restore only the backup, run ", suggest("restore", backup))
    if archive.unread:
        error = RequorumError(
            f"cannot open the WAL archive after {backup}: {archive.problem}",
            code="store-failed" if archive.unread == "store-failed" else "backup-not-unpacked",
            changed=restore.UNCHANGED,
            hint=Hint("rerun the command once it can be opened; ", alone),
        )
        error.needs = "key" if archive.unread in KEY_CODES else ""
        raise error
    route = finder.to_archived_entry(snapshot, archive) if partial or archive.last >= index else None
    if route is None:
        raise Refused(
            f"cannot reach entry {index} of the WAL archive: {'; '.join(filter(None, [archive.problem, *finder.obstacles]))}",
            code="revision-out-of-reach",
            changed=restore.UNCHANGED,
            hint=(f"choose a time up to {archive.complete_at}; " if archive.problem and archive.complete_at else "")
            + alone,
        )
    return route, archive


def cut(context: Context, member: PlanMember, db: str, target: Path) -> None:
    """Create ``target`` on a member's host as ``db`` was at the source's revision. Raises RequorumError or OSError."""
    host, revision = context.host(member), context.source.revision
    for path in (target, files.partial_path(target)):
        host.call(files.remove_created, path)
    try:
        if (mirror := mirrors.mirror_of(context, member.host)) is None:
            host.call(write_db, db, revision, target)
            return
        with mirror.unnamed_file() as (file, local):
            rewind.write(str(mirror.copy_file(db)), revision, file)
            digest = files.compute_sha256(Path(local))
            transfer.copy(LocalConnection(), local, [(host, str(target))], digest, context.on_transfer)
    except EtcdFileError as err:
        raise RequorumError(f"{member.name}: cannot take {db} back to revision {revision}: {err.why}") from err
