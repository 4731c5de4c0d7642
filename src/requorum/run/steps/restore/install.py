"""Move the restored data into a member's dirs: first the data, then the log."""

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
    """Where the data is now."""

    data_dir: str


def by_hand(plan: Plan, member: PlanMember) -> tuple[Line, ...]:
    log, db = parts_of(member, plan.run, "new")
    return (
        line("chown", "-R", f"--reference={member.place.data_dir}", db.kept, log.kept),
        *moved((db, log), back=True),
    )


def do(context: Context, member: PlanMember) -> MovedIn:
    """By rename; what was moved before an interruption stays."""
    still_fenced(context, member)
    host, data_dir = context.host(member), Path(member.place.data_dir)
    if host.call(files.there, restored_db(context, member)):
        own(context, member)  # the dir may have been given to another user since it was restored
    put_in(context, member, "new")
    if not host.call(files.there, data_dir / "member" / "snap" / "db"):
        raise RequorumError(f"{member.name}: {data_dir} holds no restored db")
    return MovedIn(data_dir=str(data_dir))


def undo(context: Context, member: PlanMember) -> None:
    """Set what was moved in (and what etcd wrote since) aside too."""
    take_out_written(context, member)


STEP = StepType(
    kind="move in",
    does="moves the restored data into a member's dirs, by rename",
    by_hand=by_hand,
    do=do,
    result=MovedIn,
    undo=undo,
    undoing="set the restored data aside",
    moves_data=True,
)
