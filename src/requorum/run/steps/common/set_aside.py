"""Set a member's old WAL aside, then its db, by renaming them within the same file system."""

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
    """The result of setting data aside. ``moved`` counts the files, and ``files`` lists etcd's files as ``NAME BYTES``."""

    moved: int
    files: tuple[str, ...] = ()


def by_hand(plan: Plan, member: PlanMember) -> tuple[Line, ...]:
    return moved(parts_of(member, plan.run, "old"))


def do(context: Context, member: PlanMember) -> SetAside:
    """Move etcd's files to the run's work directories, leaving the original directories and any other files in place.

    For a replaced member, the other files are moved too, because an etcd that starts empty clears its WAL directory
    (wal.Create).
    """
    still_fenced(context, member)
    host, data_dir = context.host(member), Path(member.place.data_dir)
    if not host.call(files.there, data_dir):
        host.call(files.write_durably, context.work(member) / "made-data-dir", b"")
        host.call(files.make_dir, data_dir)
    moved = take_out(context, member, "old", others=member.role == "replace")
    listings = [
        host.call(member_files.sizes_of, Path(part.kept), log=part.log) for part in parts(context, member, "old")
    ]
    return SetAside(moved=moved, files=tuple(file for listing in listings for file in listing))


def undo(context: Context, member: PlanMember) -> None:
    """Restore the old WAL and db. Raise RequorumError if any set-aside file is not back in place afterward."""
    put_in(context, member, "old", displaced="rolled-back")
    host, marker = context.host(member), context.work(member) / "made-data-dir"
    recorded = STEP.of(context.journal, member.name)
    present = [
        file
        for part in parts(context, member, "old")
        for file in host.call(member_files.sizes_of, Path(part.folder), log=part.log)
    ]
    if missing := sorted(set(recorded.files if recorded else ()) - set(present)):
        raise RequorumError(
            f"{member.name}: the set-aside file {missing[0].split()[0]} was not restored (files affected: "
            f"{len(missing)})",
            hint=f"look for the file under {context.work(member)}; nothing in that directory is deleted until "
            f"you run `requorum cleanup {context.plan.run}`",
        )
    if host.call(files.there, marker):
        host.call(files.remove_if_empty, Path(member.place.data_dir))
        host.call(files.remove_made, marker)


STEP = StepType(
    kind="set aside",
    does="sets a member's old WAL and db aside by renaming them within the same file system",
    by_hand=by_hand,
    do=do,
    result=SetAside,
    undo=undo,
    undoing="restore the old data",
    moves_data=True,
)
