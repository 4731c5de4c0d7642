"""Prevent a member's etcd from starting, stop it if it is running, and test the fence with a start attempt."""

import time
from dataclasses import dataclass
from pathlib import Path

from requorum.base.errors import RequorumError
from requorum.base.shell.shellwords import Line
from requorum.deployments import kinds
from requorum.deployments.values import MANUAL_FENCE_PREFIX
from requorum.hosts.system import processes
from requorum.plans.model import Plan, PlanMember, stages_early
from requorum.runs.steps.common import start
from requorum.runs.support import edits
from requorum.runs.support.context import Context, member_directories
from requorum.runs.support.live_guard import refuse_if_live
from requorum.runs.support.step_type import StepType


@dataclass(frozen=True, slots=True, kw_only=True)
class Fenced:
    """The result of fencing a member.

    - ``stopped``: the PIDs of the processes that were terminated
    - ``refused``: the outcome of the check that etcd can no longer be started
    """

    stopped: tuple[int, ...] = ()
    refused: str = ""


def runbook_lines(plan: Plan, member: PlanMember) -> tuple[Line, ...]:
    return kinds.manual_commands_for(member.deployment).fence(member.deployment, plan.run)


def do(context: Context, member: PlanMember) -> Fenced:
    """Fence the member, stop its etcd, and check that a start attempt fails.

    The fence comes first because a supervisor may be restarting etcd every few seconds.
    """
    others = [other.name for other in context.plan.members if other.name != member.name]
    changed = f"{member.name} is still running and was not changed" + (
        f"; {', '.join(others)} may be fenced" if others else ""
    )
    refuse_if_live(context, [member], changed)
    driver, host, deployment = kinds.driver_for(member.deployment), context.host(member), member.deployment
    edits.preserve(context, member)  # a config file may have been written over an earlier attempt's fence
    driver.fence(host, deployment, context.plan.run)
    stopped = driver.stop(host, deployment, member_directories(member))
    start_outcome = driver.verify_fence(
        host, deployment, Path(context.binaries_of(member).etcd), member_directories(member)
    )
    return Fenced(stopped=stopped, refused=start_outcome[:300])


def was_removed(context: Context, member: PlanMember) -> bool:
    """Return whether someone removed the run's fence too early, as by replacing a config file, and it can be set again.

    etcd may have accepted writes in the meantime. The re-survey finds those, but a snapshot that is built would lack them.
    """
    if stages_early(context.plan):  # its snapshot needs no later write, but the count and the bump do
        too_late = context.journal.decision is not None
    else:
        too_late = any(step.kind == "build source" for step in context.begun_steps())
    if context.data_moved or too_late:
        return False
    try:
        return (
            kinds.driver_for(member.deployment).fenced_by(context.host(member), member.deployment) != context.plan.run
        )
    except (RequorumError, OSError):
        return False  # the next step on this member reports the failure


def undo(context: Context, member: PlanMember) -> None:
    driver, host = kinds.driver_for(member.deployment), context.host(member)
    if context.plan.stops_live_cluster and driver.fenced_by(host, member.deployment) == context.plan.run:
        # An etcd that is still shutting down would be mistaken for one that needs no start.
        driver.stop(host, member.deployment, member_directories(member))
    restore_config(context, member, context.plan.run)


def restore_config(context: Context, member: PlanMember, fence: str) -> None:
    """Lift the named fence, restore the member's original configuration, and start etcd if it was originally running.

    A member that was already fenced before the run stays fenced throughout. A member that was removed from the cluster
    is not started. A removed member that runs in a pod also stays fenced, because kubelet would otherwise start it. So
    does a member whose start script could erase data.
    """
    driver, host, run = kinds.driver_for(member.deployment), context.host(member), context.plan.run
    removed = any(step.kind == "remove member" and step.id in context.journal.begun for step in context.steps())
    remaining_fence = context.hold_fence or member.deployment.fenced_by
    starts_itself = driver.STARTS_WHEN_UNFENCED or member.deployment.traits.handed_back
    if not remaining_fence and removed and starts_itself:
        remaining_fence = f"{MANUAL_FENCE_PREFIX}{run}"
    edits.preserve(context, member)
    driver.restore_config(host, member.deployment, fence, remaining_fence)
    if (
        member.was_running
        and not remaining_fence
        and not removed
        and not kinds.start_hazard(host, member.deployment)
        and not host.call(processes.find_holders, member_directories(member))
    ):
        driver.start(host, member.deployment, Path(context.binaries_of(member).etcd))
        if any(other.config.corrupt_check for other in context.plan.members):
            time.sleep(start.STAGGER_SECONDS)


STEP = StepType(
    kind="fence",
    description="prevents a member's etcd from starting and stops it, then tries to start it to check that the "
    "fence works",
    runbook_lines=runbook_lines,
    do=do,
    result=Fenced,
    undo=undo,
    undo_title="restore the original configuration",
    undo_sequential=True,
    pipelined=True,
)
