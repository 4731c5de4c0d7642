"""Lock a member for this run."""

from dataclasses import dataclass
from functools import partial
from pathlib import Path

import msgspec

from requorum.deployments import kubelet
from requorum.errors import Refused
from requorum.hosts.system import append_only, files
from requorum.procedures.model import Plan, PlanMember, work_of
from requorum.run.state import journal, lock, takeover
from requorum.run.steps.common import pin_images
from requorum.run.support import power
from requorum.run.support.context import Context
from requorum.run.support.disk_probe import room_for, try_disk
from requorum.run.support.live_guard import refuse_living
from requorum.run.support.step_type import StepType
from requorum.shellwords import Line, Syntax, line


@dataclass(frozen=True, slots=True, kw_only=True)
class Locked:
    """The folder that holds what the run keeps for the member."""

    work: str


def by_hand(plan: Plan, member: PlanMember) -> tuple[Line, ...]:
    return (
        line("mkdir", "-p", "-m", "0700", work_of(member, plan.run)),
        line("test", Syntax("!"), "-e", lock.path_of(member), note="otherwise another run is in progress"),
    )


def do(context: Context, member: PlanMember) -> Locked:
    """Leave the plan beside the member's data, so that any machine can go on from there, and take the lock. What will be done on
    its disk is tried now, while nothing is stopped."""
    refuse_living(context, [member])
    if context.plan.switches:
        _gate_image(context, member)
    elif context.fresh:
        try_disk(context, member, room_for(context, member))
        gate_programs_and_image(context, member)
    host = context.host(member)
    work = context.work(member)
    host.call(files.make_dir, work)
    if not host.call(files.there, work / "plan.json"):
        host.call(files.write_durably, work / "plan.json", msgspec.json.encode(context.journal.agreed))
    over = partial(_is_over, context, member)
    earlier = lock.take(host, member, context.plan.run, context.epoch, take_over=context.take_over, over=over)
    lock.act_alone(host, member)
    if journal.is_run_name(earlier):
        power.let_in(host, member)
        if member.pod_image:
            pin_images.unpin(host, earlier)
        context.journal.succeed(earlier, member)
    if not context.plan.switches:  # one a day would add up, and a full disk must not keep etcd from being stopped
        host.call(append_only.reserve, work / "journal.jsonl", journal.ROOM)
    return Locked(work=str(work))


def _is_over(context: Context, member: PlanMember, run: str) -> bool:
    """Return whether the run that holds a member's lock can do no more: it has ended, or this run has locked a majority that
    knows nothing of it. The member's host was down when that run was cleaned up, or when it failed to take its locks."""
    if takeover.is_over(context.connections, context.members, run):
        return True
    locked = context.members[: [other.name for other in context.members].index(member.name)]
    return (
        journal.is_run_name(run)
        and 2 * len(locked) > len(context.members)
        and not any(context.host(other).call(files.there, Path(work_of(other, run))) for other in locked)
        and not lock.is_live(context.host(member), lock.path_of(member), lock.read(context.host(member), member))
    )


def gate_programs_and_image(context: Context, member: PlanMember) -> None:
    """Raise Refused if a member lacks the image or the programs that the run needs. Only reads."""
    _gate_image(context, member)
    _gate_programs(context, member)


def _gate_image(context: Context, member: PlanMember) -> None:
    """Raise Refused where a pod that is to be started lacks an image: a registry may be down with the cluster."""
    if not member.pod_image or member.role in ("keep", "leave fenced"):
        return
    if why := kubelet.lacks_image(context.host(member), member.pod_image):
        raise Refused(
            f"{member.name} could not start: {why}",
            code="start-blocked",
            changed="nothing was changed",
            hint="bring it, then type the command again",
        )


def _gate_programs(context: Context, member: PlanMember) -> None:
    """Raise Refused where the source would be opened by the operator's programs, and they are of another minor version."""
    named, opens = context.programs, member.name == context.plan.source_on and member.bring_tools
    if named and opens and member.deployment.sealed_by and named.minor != member.tools.minor:
        raise Refused(
            f"{named.folder} holds etcd {named.version}, and the data takes {member.tools.minor}",
            code="version-mismatch",
            changed="nothing was changed",
            hint=f"--etcd-dir DIR with etcd, etcdctl and etcdutl of {member.tools.minor}",
        )


STEP = StepType(
    kind="lock",
    does="takes a member's lock, and leaves the plan beside its data",
    by_hand=by_hand,
    do=do,
    result=Locked,
    again="always",
    unlocked=True,
    in_turn=True,  # in the inventory's order: of two runs that begin together one gets all the locks
)
