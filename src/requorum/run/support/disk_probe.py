"""What a run is going to do on a member's disk, tried before anything depends on it: files moved there and back, room written."""

from pathlib import Path

from requorum.errors import RequorumError
from requorum.hosts.connection import LocalConnection
from requorum.hosts.system import files, member_files
from requorum.procedures.model import PlanMember
from requorum.run.support.context import Context, parts
from requorum.shellwords import quote

LOG_BYTES = 64 << 20
"""etcd and etcdutl preallocate WAL files of this size."""
START_BYTES = 2 * LOG_BYTES
"""What an etcd needs to start: a WAL file and its next one."""
BENCH = 3
"""The workbench holds the copy of a db that is opened, the snapshot that is saved from it, and a log."""


def try_disk(context: Context, member: PlanMember, room: int) -> None:
    """Raise RequorumError unless a member's files can be moved to where this run keeps them, ``room`` bytes be written beside its
    db, and its configuration be changed."""
    host = context.host(member)
    for part in parts(context, member, "old"):
        if why := host.call(member_files.trial, Path(part.folder), Path(part.work), 0 if part.log else room):
            spared = context.plan.kind != "replace member" and len(context.plan.members) > 2
            others = f"; or go on without it: --without {quote(member.name)}" if spared else ""
            raise RequorumError(
                f"{member.name}: {why}", hint=f"make room there, or mend the disk, then type the command again{others}"
            )
    changed = member.deployment.files if member.role != "keep" else ()
    if path := host.call(member_files.locked, [Path(one) for one in changed]):
        raise RequorumError(
            f"{member.name}: {path} may not be changed (chattr +i or +a), and etcd is fenced and started by it",
            hint=f"chattr -i -a {quote(path)}, then type the command again",
        )


def room_for(context: Context, member: PlanMember) -> int:
    """How many bytes a run will write on a member's disk until it is started, beside what lies there."""
    plan = context.plan
    if member.role in ("leave fenced", "keep") or plan.switches:
        return 0
    if member.role == "start":
        return member.place.used + START_BYTES
    if plan.source is None or not plan.source.db:
        return START_BYTES
    owner = context.connections[plan.source.host] if plan.source.host else LocalConnection()
    gone = plan.source.host in context.journal.left_out
    db = member.place.used if gone else owner.call(files.size_of, plan.source.db)
    return room_to_build(db) if member.name == plan.source_on else db + LOG_BYTES + START_BYTES


def least_room(db: int, *, builds: bool) -> int:
    """The free bytes below which the steps of a rebuild from a db of so many refuse to begin."""
    return (BENCH if builds else 1) * db + LOG_BYTES


def room_to_build(db: int) -> int:
    """The bytes that a rebuild from a db of so many writes where the source is built."""
    return max(2 * db + START_BYTES, BENCH * db) + LOG_BYTES
