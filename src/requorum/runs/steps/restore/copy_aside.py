"""Back up a member's WAL and db before etcd starts on them, because etcd repairs and overwrites its files on startup."""

import os
from dataclasses import dataclass
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.base.shell.shellwords import Line, chain, line
from requorum.hosts.system import files, member_files
from requorum.plans.model import Plan, PlanMember, dir_pairs
from requorum.runs.support.context import Context, parts, require_fenced
from requorum.runs.support.step_type import StepType


@dataclass(frozen=True, slots=True, kw_only=True)
class Copied:
    """The result of backing up a member's WAL and db.

    - ``files``: the number of files copied.
    - ``parted``: the number of hard links that were replaced with independent copies.
    """

    files: int
    parted: int = 0


def runbook_lines(plan: Plan, member: PlanMember) -> tuple[Line, ...]:
    return tuple(
        chain(
            line("mkdir", "-p", os.path.dirname(part.kept)),
            line("cp", "-aT", "--reflink=auto", part.directory, part.kept),
            line("diff", "-r", part.directory, part.kept),
        )
        for part in dir_pairs(member, plan.run, "copy")
    )


def do(context: Context, member: PlanMember) -> Copied:
    """Copy etcd's files, following symlinks. An incomplete copy from an earlier attempt is redone."""
    require_fenced(context, member)
    host, copied, unlinked = context.host(member), 0, 0
    for part in parts(context, member, "copy"):
        directory, work = Path(part.directory), Path(part.work)
        copied += host.call(member_files.copy, directory, Path(part.kept), work, wal=part.is_wal)
        unlinked += host.call(member_files.break_hard_links, directory, work, wal=part.is_wal)
    return Copied(files=copied, parted=unlinked)


def verify_copies(context: Context, member: PlanMember) -> None:
    """Check that the backup copies of a member's WAL and db match the originals, which etcd is about to modify.

    A copy that differs is redone once. Raises RequorumError if it still differs.
    """
    host = context.host(member)
    for part in parts(context, member, "copy"):
        directory, copy_dir = Path(part.directory), Path(part.kept)
        if not host.call(member_files.find_difference, directory, copy_dir, wal=part.is_wal):
            continue
        host.call(files.remove_created, copy_dir)
        host.call(member_files.copy, directory, copy_dir, Path(part.work), wal=part.is_wal)
        if name := host.call(member_files.find_difference, directory, copy_dir, wal=part.is_wal):
            raise RequorumError(
                f"{member.name}: the copy {copy_dir}/{name} still differs from {directory}/{name} after two attempts",
                hint="the host's disk or memory may be failing; check `dmesg`",
            )


def undo(context: Context, member: PlanMember) -> None:
    """Set aside the files that etcd modified, and replace them with the backup copies.

    Do nothing if the run never began to unfence this member. It is safe to retry after an interruption, because the WAL
    or db is skipped once its copy has been moved into place.
    """
    if not any(step.kind == "configure" and step.member == member.name for step in context.begun_steps()):
        return
    host = context.host(member)
    written, copies = parts(context, member, "rolled-back"), parts(context, member, "copy")
    for part, copied in zip(written, copies, strict=True):
        marker = context.work_dir(member) / ("returning-log" if part.is_wal else "returning-db")
        if not host.call(files.check_exists, Path(copied.kept)):
            continue
        if not host.call(files.check_exists, marker):
            host.call(member_files.move, Path(part.directory), Path(part.kept), Path(part.work), wal=part.is_wal)
            host.call(files.write_durably, marker, b"")
        host.call(member_files.move, Path(copied.kept), Path(part.directory), Path(part.work), wal=part.is_wal)


STEP = StepType(
    kind="copy aside",
    description="copies a member's WAL and db, because etcd repairs and overwrites its files on startup",
    runbook_lines=runbook_lines,
    do=do,
    result=Copied,
    undo=undo,
    undo_title="restore the old data from the copies",
)
