"""Move the restored db, then the new WAL, into a member's directories."""

from dataclasses import dataclass
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.base.shell.shellwords import Line, line
from requorum.deployments import kinds
from requorum.hosts import batching
from requorum.hosts.system import files, ownership
from requorum.plans.model import Plan, PlanMember, dir_pairs
from requorum.runs.steps.restore.stage import chown_and_sync, restored_db
from requorum.runs.support.context import Context, move_in, require_fenced, set_aside_new_data
from requorum.runs.support.manual_commands import move_commands
from requorum.runs.support.step_type import StepType


@dataclass(frozen=True, slots=True, kw_only=True)
class Installed:
    """The data dir into which the restored data was moved."""

    data_dir: str


def runbook_lines(plan: Plan, member: PlanMember) -> tuple[Line, ...]:
    wal, db = dir_pairs(member, plan.run, "new")
    user, trees = member.deployment.user, (f"{member.place.data_dir}/", f"{member.place.wal_dir}/")
    return (
        line("chown", "-R", f"--reference={member.place.data_dir}", db.kept, wal.kept),
        *move_commands((db, wal), back=True),
        *(() if user in ("", "root", "0") else (line("chown", "-R", user, *trees, note="if root owns them"),)),
    )


def do(context: Context, member: PlanMember) -> Installed:
    """Rename the restored files into place. Files that an interrupted attempt already moved are left there."""
    require_fenced(context, member)
    host, data_dir = context.host(member), Path(member.place.data_dir)
    if batching.expect(True, host, files.check_exists, restored_db(context, member)):
        chown_and_sync(context, member)  # the data dir's owner may have changed since staging
    move_in(context, member, "new")
    if not batching.expect(True, host, files.check_exists, data_dir / "member" / "snap" / "db"):
        raise RequorumError(f"{member.name}: the restored db is missing from {data_dir}")
    if kinds.denied_paths(host, member.deployment, member.config):  # root may have made the data dir
        host.call(ownership.give_to_user, data_dir, Path(member.place.wal_dir), member.deployment.user)
    return Installed(data_dir=str(data_dir))


def undo(context: Context, member: PlanMember) -> None:
    """Set aside the restored data, including anything that etcd has written since."""
    set_aside_new_data(context, member)


STEP = StepType(
    kind="move in",
    description="moves the restored db and the new WAL into a member's directories",
    runbook_lines=runbook_lines,
    do=do,
    result=Installed,
    undo=undo,
    undo_title="set the restored data aside",
    moves_data=True,
    pipelined=True,
)
