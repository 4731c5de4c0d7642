"""Set a member's old WAL aside, then its db, by renaming them within the same file system."""

from dataclasses import dataclass
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.base.messages.hint import Hint
from requorum.base.messages.suggestion import suggest
from requorum.base.shell.shellwords import Line
from requorum.deployments import kinds
from requorum.hosts import batching
from requorum.hosts.system import files, member_files, ownership
from requorum.plans.model import Plan, PlanMember, dir_pairs
from requorum.runs.state.journal import Journal
from requorum.runs.support.context import Context, move_in, move_out, parts, require_fenced
from requorum.runs.support.manual_commands import move_commands
from requorum.runs.support.step_type import StepType


@dataclass(frozen=True, slots=True, kw_only=True)
class SetAside:
    """The result of setting data aside. ``moved`` counts the files, and ``files`` lists etcd's files as ``NAME BYTES``."""

    moved: int
    files: tuple[str, ...] = ()


def runbook_lines(plan: Plan, member: PlanMember) -> tuple[Line, ...]:
    return move_commands(dir_pairs(member, plan.run, "old"))


def do(context: Context, member: PlanMember) -> SetAside:
    """Move etcd's files to the run's work directories. The original directories stay in place.

    Non-etcd files are moved only if the member is being replaced. Such a member starts without data, so etcd would
    delete everything in its WAL directory (wal.Create).
    """
    require_fenced(context, member)
    host, data_dir = context.host(member), Path(member.place.data_dir)
    if not batching.expect(True, host, files.check_exists, data_dir):
        host.call(files.write_durably, context.work_dir(member) / "made-data-dir", b"")
        host.call(files.make_dir, data_dir)
    moved = move_out(context, member, "old", others=member.role == "replace")
    # Preflight has checked a data dir that was there. A restored member gets its owner with its new files.
    if member.role == "replace" and kinds.denied_paths(host, member.deployment, member.config):
        host.call(ownership.give_to_user, data_dir, Path(member.place.wal_dir), member.deployment.user)
    kept = parts(context, member, "old")
    listings = [batching.later(host, member_files.list_sizes, Path(part.kept), wal=part.is_wal) for part in kept]
    return SetAside(moved=moved(), files=tuple(file for listing in listings for file in listing()))


def undo(context: Context, member: PlanMember) -> None:
    """Restore the old WAL and db. Raises RequorumError if any set-aside file is not back in place afterward."""
    move_in(context, member, "old", displaced="rolled-back")
    host, marker = context.host(member), context.work_dir(member) / "made-data-dir"
    recorded = STEP.result_in(context.journal, member.name)
    present = [
        file
        for part in parts(context, member, "old")
        for file in host.call(member_files.list_sizes, Path(part.directory), wal=part.is_wal)
    ]
    if missing := sorted(set(recorded.files if recorded else ()) - set(present)):
        raise RequorumError(
            f"{member.name}: the set-aside file {missing[0].split()[0]} was not restored (total files not "
            f"restored: {len(missing)})",
            hint=Hint(
                f"look for the file under {context.work_dir(member)}; nothing in that directory is deleted until "
                "you run ",
                suggest("cleanup", context.plan.run).blocked(),
                first=suggest("status"),
            ),
        )
    if host.call(files.check_exists, marker):
        host.call(files.remove_if_empty, Path(member.place.data_dir))
        host.call(files.remove_created, marker)


def found_no_data(journal: Journal) -> bool:
    """Return whether a finished run replaced only empty data dirs, and left out no member that had data."""
    members = [member for member in journal.plan.members if member.role != "keep"]
    return bool(members) and all(_was_empty(journal, member) for member in members)


def _was_empty(journal: Journal, member: PlanMember) -> bool:
    if result := STEP.result_in(journal, member.name):
        return not (result.moved or result.files)
    return member.role == "left out" and not member.place.used


STEP = StepType(
    kind="set aside",
    description="sets a member's old WAL and db aside by renaming them within the same file system",
    runbook_lines=runbook_lines,
    do=do,
    result=SetAside,
    undo=undo,
    undo_title="restore the old data",
    moves_data=True,
    pipelined=True,
)
