"""The last look before anything is moved: fence, room, file systems, and permissions."""

from dataclasses import dataclass
from pathlib import Path

from requorum.deployments import kinds
from requorum.errors import RequorumError
from requorum.hosts.connection import Connection
from requorum.hosts.system import files
from requorum.procedures.model import Plan, PlanMember
from requorum.run.steps.common import pin_images
from requorum.run.steps.restore import copy_aside
from requorum.run.support.context import Context, still_fenced
from requorum.run.support.disk_probe import START_BYTES, try_disk
from requorum.run.support.step_type import StepType
from requorum.shellwords import Line, comment, line


@dataclass(frozen=True, slots=True, kw_only=True)
class Fit:
    """``free`` bytes beside the data dir."""

    free: int


def by_hand(_: Plan, member: PlanMember) -> tuple[Line, ...]:
    return (
        line("df", member.place.data_dir),
        comment("owner, mode, free space, that nothing runs on the files, and a rename"),
    )


def do(context: Context, member: PlanMember) -> Fit:
    """Raises RequorumError with the first thing that would go wrong later."""
    context.copies.close()  # every check that reads them is done
    still_fenced(context, member)
    host = context.host(member)
    try_disk(context, member, START_BYTES)
    if member.role == "start":
        copy_aside.compare(context, member)
    pin_images.renew(context, context.plan.host(member.host))
    if fault := kinds.of(member.deployment).fault_of_start(host, member.deployment):
        raise RequorumError(f"{member.name} could not start: {fault}", hint="put that right, then resume")
    if member.role == "replace":
        _can_begin_empty(host, member)
    return Fit(free=host.call(files.free_bytes, Path(member.place.data_dir)))


def _can_begin_empty(host: Connection, member: PlanMember) -> None:
    """An etcd that starts on an empty WAL dir makes DIR.tmp beside it and renames it: its user must be let."""
    parent = Path(member.place.wal_dir).parent
    if not member.deployment.supervised or not member.place.wal_apart:
        return
    if not host.call(files.may_write, parent, member.deployment.user):
        raise RequorumError(
            f"{member.name}: {member.deployment.user} may not write to {parent}, and etcd makes its WAL dir there",
            hint=f"let {member.deployment.user} write to {parent} for the first start (chown, chmod), then resume",
        )


STEP = StepType(
    kind="preflight",
    does="looks at the fence, the room, the file systems and the permissions before anything is moved",
    by_hand=by_hand,
    do=do,
    result=Fit,
    again="until data is moved",
)
