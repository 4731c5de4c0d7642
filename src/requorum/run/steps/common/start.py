"""Start a member's etcd, unless its supervisor has already started it."""

from dataclasses import dataclass
from pathlib import Path

from requorum.deployments import kinds, kubelet
from requorum.deployments.systemd.manual_commands import fence_drop_in
from requorum.hosts.system import processes
from requorum.procedures.model import Plan, PlanMember
from requorum.run.steps.common import pin_images, stop_services
from requorum.run.support.context import Context, member_directories
from requorum.run.support.step_type import StepType
from requorum.shellwords import Line, line

STAGGER_SECONDS = 0.7
"""Delay between member starts, in seconds.

With the initial corruption check, which Kubespray enables, members that start simultaneously were measured to wait 15 s
for each other.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Started:
    """The result of starting a member. ``already`` is true if its supervisor had already started it."""

    already: bool


def runbook_lines(plan: Plan, member: PlanMember) -> tuple[Line, ...]:
    lines = kinds.manual_commands_for(member.deployment).start(member.deployment)
    if not member.pod_image:
        return lines
    runs = sorted({plan.run, *stop_services.inherited_fences(plan)})
    return (line("rm", "-f", *(fence_drop_in(kubelet.UNIT, run) for run in runs)), *lines)


def do(context: Context, member: PlanMember) -> Started:
    """Start the member's etcd without waiting for quorum, which needs the other members to start too."""
    host = context.host(member)
    if host.call(processes.find_holders, member_directories(member)):
        return Started(already=True)
    pin_images.renew(context, context.plan.host(member.host))
    kinds.driver_for(member.deployment).start(host, member.deployment, Path(context.binaries_of(member).etcd))
    return Started(already=False)


STEP = StepType(
    kind="start",
    description="starts a member's etcd, unless its supervisor has already started it",
    runbook_lines=runbook_lines,
    do=do,
    result=Started,
    repeat="always",  # the member may have been stopped in the meantime
    moves_data=True,
    staggered=True,
)
