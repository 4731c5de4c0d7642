"""Set a member's old log and data aside, by rename on the same file system: first the log, then the data."""

from dataclasses import dataclass
from pathlib import Path

from requorum.errors import RequorumError
from requorum.hosts.system import files, member_files
from requorum.procedures.model import Plan, PlanMember, parts_of
from requorum.run.support.context import Context, parts, put_in, still_fenced, take_out
from requorum.run.support.manual_commands import moved
from requorum.run.support.step_type import StepType
from requorum.shellwords import Line


@dataclass(frozen=True, slots=True, kw_only=True)
class SetAside:
    """How many files were moved; ``files`` are etcd's own as NAME BYTES."""

    moved: int
    files: tuple[str, ...] = ()


def by_hand(plan: Plan, member: PlanMember) -> tuple[Line, ...]:
    return moved(parts_of(member, plan.run, "old"))


def do(context: Context, member: PlanMember) -> SetAside:
    """Only etcd's own files move, into this run's folders beside them; their folders stay, and whatever else lies there. But an
    etcd that begins empty removes all that lies in its WAL dir (wal.Create), so there everything is set aside."""
    still_fenced(context, member)
    host, data_dir = context.host(member), Path(member.place.data_dir)
    if not host.call(files.there, data_dir):
        host.call(files.write_durably, context.work(member) / "made-data-dir", b"")
        host.call(files.make_dir, data_dir)
    moved = take_out(context, member, "old", others=member.role == "replace")
    kept = [host.call(member_files.sizes_of, Path(part.kept), log=part.log) for part in parts(context, member, "old")]
    return SetAside(moved=moved, files=tuple(one for some in kept for one in some))


def undo(context: Context, member: PlanMember) -> None:
    """Put the old log and the old data back; raises RequorumError unless every file is where it was."""
    put_in(context, member, "old", displaced="rolled-back")
    host, made = context.host(member), context.work(member) / "made-data-dir"
    before = STEP.of(context.journal, member.name)
    now = [
        one
        for part in parts(context, member, "old")
        for one in host.call(member_files.sizes_of, Path(part.folder), log=part.log)
    ]
    if lost := sorted(set(before.files if before else ()) - set(now)):
        raise RequorumError(
            f"{member.name}: {lost[0].split()[0]} was set aside and did not come back ({len(lost)} such files)",
            hint=f"look for it below {context.work(member)}: nothing there is removed before requorum cleanup {context.plan.run}",
        )
    if host.call(files.there, made):
        host.call(files.remove_if_empty, Path(member.place.data_dir))
        host.call(files.remove_made, made)


STEP = StepType(
    kind="set aside",
    does="sets a member's old log and data aside by rename, on the same file system",
    by_hand=by_hand,
    do=do,
    result=SetAside,
    undo=undo,
    undoing="put the old data back",
    moves_data=True,
)
