"""Copy a member's WAL and db before starting it as is, because etcd repairs and overwrites its files on startup."""

import os
from dataclasses import dataclass
from pathlib import Path

from requorum.errors import RequorumError
from requorum.hosts.system import files, member_files
from requorum.procedures.model import Plan, PlanMember, parts_of
from requorum.run.support.context import Context, parts, still_fenced
from requorum.run.support.step_type import StepType
from requorum.shellwords import Line, chain, line


@dataclass(frozen=True, slots=True, kw_only=True)
class Copied:
    """The result of copying a member's data.

    - ``files``: the number of files copied.
    - ``parted``: the number of hard-linked files that were replaced with independent copies.
    """

    files: int
    parted: int = 0


def by_hand(plan: Plan, member: PlanMember) -> tuple[Line, ...]:
    return tuple(
        chain(
            line("mkdir", "-p", os.path.dirname(part.kept)),
            line("cp", "-aT", "--reflink=auto", part.folder, part.kept),
            line("diff", "-r", part.folder, part.kept),
        )
        for part in parts_of(member, plan.run, "copy")
    )


def do(context: Context, member: PlanMember) -> Copied:
    """Copy etcd's files, following symlinks. An incomplete copy from an earlier attempt is redone."""
    still_fenced(context, member)
    host, copied, unlinked = context.host(member), 0, 0
    for part in parts(context, member, "copy"):
        directory, work = Path(part.folder), Path(part.work)
        copied += host.call(member_files.copy, directory, Path(part.kept), work, log=part.log)
        unlinked += host.call(member_files.part_from_others, directory, work, log=part.log)
    return Copied(files=copied, parted=unlinked)


def compare(context: Context, member: PlanMember) -> None:
    """Check that a member's copies match the originals, because they may later be the only surviving data.

    A copy that differs is redone once. Raise RequorumError if it still differs.
    """
    host = context.host(member)
    for part in parts(context, member, "copy"):
        directory, copy_dir = Path(part.folder), Path(part.kept)
        if not host.call(member_files.difference, directory, copy_dir, log=part.log):
            continue
        host.call(files.remove_made, copy_dir)
        host.call(member_files.copy, directory, copy_dir, Path(part.work), log=part.log)
        if name := host.call(member_files.difference, directory, copy_dir, log=part.log):
            raise RequorumError(
                f"{member.name}: the copy {copy_dir}/{name} still differs from {directory}/{name} after two attempts",
                hint="the host's disk or memory may be failing; check `dmesg`",
            )


def undo(context: Context, member: PlanMember) -> None:
    """Set aside the files that etcd modified, and move the copies into place. Do nothing if etcd was never unfenced.

    The WAL and the db are each swapped only if their copy still exists, so this can be interrupted and repeated.
    """
    if not any(step.kind == "configure" and step.member == member.name for step in context.begun()):
        return
    host = context.host(member)
    written, copies = parts(context, member, "rolled-back"), parts(context, member, "copy")
    for part, copied in zip(written, copies, strict=True):
        marker = context.work(member) / ("returning-log" if part.log else "returning-db")
        if not host.call(files.there, Path(copied.kept)):
            continue
        if not host.call(files.there, marker):
            host.call(member_files.move, Path(part.folder), Path(part.kept), Path(part.work), log=part.log)
            host.call(files.write_durably, marker, b"")
        host.call(member_files.move, Path(copied.kept), Path(part.folder), Path(part.work), log=part.log)


STEP = StepType(
    kind="copy aside",
    does="copies a member's WAL and db, because etcd repairs and overwrites its files on startup",
    by_hand=by_hand,
    do=do,
    result=Copied,
    undo=undo,
    undoing="restore the old data from the copies",
)
