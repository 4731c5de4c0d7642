"""Move the restored db, then the new WAL, into a member's directories."""

from dataclasses import dataclass
from pathlib import Path

from requorum.errors import RequorumError
from requorum.hosts.system import files
from requorum.procedures.model import Plan, PlanMember, parts_of
from requorum.run.steps.restore.stage import own, restored_db
from requorum.run.support.context import Context, put_in, still_fenced, take_out_written
from requorum.run.support.manual_commands import moved
from requorum.run.support.step_type import StepType
from requorum.shellwords import Line, line


@dataclass(frozen=True, slots=True, kw_only=True)
class MovedIn:
    """The data dir into which the restored data was moved."""

    data_dir: str


def by_hand(plan: Plan, member: PlanMember) -> tuple[Line, ...]:
    wal, db = parts_of(member, plan.run, "new")
    return (
        line("chown", "-R", f"--reference={member.place.data_dir}", db.kept, wal.kept),
        *moved((db, wal), back=True),
    )


def do(context: Context, member: PlanMember) -> MovedIn:
    """Rename the restored files into place. Files that an interrupted attempt already moved are left there."""
    still_fenced(context, member)
    host, data_dir = context.host(member), Path(member.place.data_dir)
    if host.call(files.there, restored_db(context, member)):
        own(context, member)  # the data dir's owner may have changed since staging
    put_in(context, member, "new")
    if not host.call(files.there, data_dir / "member" / "snap" / "db"):
        raise RequorumError(f"{member.name}: the restored db is missing from {data_dir}")
    return MovedIn(data_dir=str(data_dir))


def undo(context: Context, member: PlanMember) -> None:
    """Set aside the restored data, including anything that etcd has written since."""
    take_out_written(context, member)


STEP = StepType(
    kind="move in",
    does="renames the restored data into a member's directories",
    by_hand=by_hand,
    do=do,
    result=MovedIn,
    undo=undo,
    undoing="set the restored data aside",
    moves_data=True,
)
