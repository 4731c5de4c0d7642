"""Check the fence, free space, file systems and permissions one last time before any data is moved."""

from dataclasses import dataclass
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.base.shell.shellwords import Line, comment, join, line
from requorum.deployments import kinds
from requorum.hosts.connection import Connection
from requorum.hosts.system import files
from requorum.plans.model import Plan, PlanMember
from requorum.runs.steps.common import pin_images
from requorum.runs.steps.restore import copy_aside
from requorum.runs.support.context import Context, require_fenced
from requorum.runs.support.disk_probe import START_BYTES, probe_disk
from requorum.runs.support.step_type import StepType


@dataclass(frozen=True, slots=True, kw_only=True)
class PreflightResult:
    """The result of the preflight checks. ``free`` is the free space on the data dir's file system, in bytes."""

    free: int


def runbook_lines(_: Plan, member: PlanMember) -> tuple[Line, ...]:
    return (
        line("df", member.place.data_dir),
        comment(
            "check the data dir's owner, mode and free space; make sure that its files can be renamed and that "
            "no process has them open"
        ),
    )


def do(context: Context, member: PlanMember) -> PreflightResult:
    """Check a member, and raise RequorumError for the first problem that would make a later step fail."""
    context.copies.close()  # no remaining check needs the local copies
    require_fenced(context, member)
    host = context.host(member)
    probe_disk(context, member, START_BYTES)
    if member.role == "start":
        copy_aside.verify_copies(context, member)
    pin_images.renew(context, context.plan.host(member.host))
    require_startable(context, member)
    return PreflightResult(free=host.call(files.measure_free_space, Path(member.place.data_dir)))


def require_startable(context: Context, member: PlanMember) -> None:
    """Raise RequorumError if a member's host would not let its etcd start. The member need not be fenced."""
    host = context.host(member)
    if fault := kinds.start_blocker(host, member.deployment):
        raise RequorumError(f"{member.name} would fail to start: {fault}", hint="fix the problem, then resume the run")
    if member.role in ("start", "replace") and (denied := kinds.denied_paths(host, member.deployment, member.config)):
        command = join(["chown", "-R", member.deployment.user, f"{member.place.data_dir}/", f"{member.place.wal_dir}/"])
        raise RequorumError(
            f"{member.name} would fail to start: user {member.deployment.user} is denied access to {denied[0]}",
            hint=f"on {member.host}, run `{command}`, then resume the run",
        )
    if member.role == "replace":
        _require_writable_wal_parent(host, member)


def _require_writable_wal_parent(host: Connection, member: PlanMember) -> None:
    """Raise RequorumError if etcd's user cannot write to the parent of a separate WAL directory.

    When etcd starts without a WAL, it creates ``DIR.tmp`` in that parent and renames it.
    """
    parent = Path(member.place.wal_dir).parent
    if not member.deployment.supervised or not member.place.wal_apart:
        return
    if not host.call(files.check_writable, parent, member.deployment.user):
        raise RequorumError(
            f"{member.name}: user {member.deployment.user} cannot write to {parent}, where etcd creates its WAL "
            "directory",
            hint=f"give {member.deployment.user} write access to {parent} for the first start (with chown or "
            "chmod), then resume the run",
        )


STEP = StepType(
    kind="preflight",
    description="checks the fence, free space, file systems and permissions before any data is moved",
    runbook_lines=runbook_lines,
    do=do,
    result=PreflightResult,
    repeat="until data is moved",
    pipelined=True,
)
