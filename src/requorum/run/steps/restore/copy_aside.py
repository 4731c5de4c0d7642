"""Before a start as is: copy log and db aside, because etcd itself repairs and overwrites what it is started on."""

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
    """How many files were copied; ``parted`` is how many had a second name (a hard link), and are files of their own now."""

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
    """Copy etcd's own files, links followed; a copy left half done is made again."""
    still_fenced(context, member)
    host, copied, parted = context.host(member), 0, 0
    for part in parts(context, member, "copy"):
        folder, work = Path(part.folder), Path(part.work)
        copied += host.call(member_files.copy, folder, Path(part.kept), work, log=part.log)
        parted += host.call(member_files.part_from_others, folder, work, log=part.log)
    return Copied(files=copied, parted=parted)


def compare(context: Context, member: PlanMember) -> None:
    """Raise RequorumError unless a member's copies hold what its files hold: they may be all that is left of them one day. One
    that does not is made anew once."""
    host = context.host(member)
    for part in parts(context, member, "copy"):
        folder, kept = Path(part.folder), Path(part.kept)
        if not host.call(member_files.difference, folder, kept, log=part.log):
            continue
        host.call(files.remove_made, kept)
        host.call(member_files.copy, folder, kept, Path(part.work), log=part.log)
        if name := host.call(member_files.difference, folder, kept, log=part.log):
            raise RequorumError(
                f"{member.name}: {kept}/{name} was copied from {folder}/{name} twice, and is not the same",
                hint="the disk or the memory of this host may be failing: see dmesg",
            )


def undo(context: Context, member: PlanMember) -> None:
    """What etcd made of the files is set aside, and the copy takes its place; nothing where no etcd was let write. Each half is
    done only while its copy is still there, so that it can be interrupted and done again."""
    if not any(step.kind == "configure" and step.member == member.name for step in context.begun()):
        return
    host = context.host(member)
    written, copies = parts(context, member, "rolled-back"), parts(context, member, "copy")
    for part, copied in zip(written, copies, strict=True):
        returning = context.work(member) / ("returning-log" if part.log else "returning-db")
        if not host.call(files.there, Path(copied.kept)):
            continue
        if not host.call(files.there, returning):
            host.call(member_files.move, Path(part.folder), Path(part.kept), Path(part.work), log=part.log)
            host.call(files.write_durably, returning, b"")
        host.call(member_files.move, Path(copied.kept), Path(part.folder), Path(part.work), log=part.log)


STEP = StepType(
    kind="copy aside",
    does="copies a member's log and db aside, because etcd repairs and overwrites what it is started on",
    by_hand=by_hand,
    do=do,
    result=Copied,
    undo=undo,
    undoing="put the copies back",
)
