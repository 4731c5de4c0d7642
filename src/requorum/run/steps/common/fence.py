"""Prevent a member's etcd from starting, stop it if it is running, and test the fence with a start attempt."""

import time
from dataclasses import dataclass
from pathlib import Path

from requorum.deployments import kinds
from requorum.deployments.values import BY_HAND
from requorum.hosts.system import processes
from requorum.procedures.model import Plan, PlanMember
from requorum.run.steps.common import start
from requorum.run.support.context import Context, folders_of
from requorum.run.support.live_guard import refuse_living
from requorum.run.support.step_type import StepType
from requorum.shellwords import Line


@dataclass(frozen=True, slots=True, kw_only=True)
class Fenced:
    """The result of fencing: ``stopped`` lists the terminated PIDs, and ``refused`` is the outcome of the test start."""

    stopped: tuple[int, ...] = ()
    refused: str = ""


def by_hand(plan: Plan, member: PlanMember) -> tuple[Line, ...]:
    return kinds.by_hand(member.deployment).fence(member.deployment, plan.run)


def do(context: Context, member: PlanMember) -> Fenced:
    """Fence the member, stop its etcd, and check that a start attempt fails.

    The fence comes first because a supervisor may be restarting etcd every few seconds.
    """
    others = [other.name for other in context.plan.members if other.name != member.name]
    changed = f"{member.name} is still running, unchanged" + (f"; {', '.join(others)} may be fenced" if others else "")
    refuse_living(context, [member], changed)
    driver, host, deployment = kinds.of(member.deployment), context.host(member), member.deployment
    driver.fence(host, deployment, context.plan.run)
    stopped = driver.stop(host, deployment, folders_of(member))
    start_outcome = driver.prove_fence(host, deployment, Path(context.tools(member).etcd), folders_of(member))
    return Fenced(stopped=stopped, refused=start_outcome[:300])


def undo(context: Context, member: PlanMember) -> None:
    put_back(context, member, context.plan.run)


def put_back(context: Context, member: PlanMember, fence: str) -> None:
    """Replace the named fence with the member's original configuration, and restart etcd if it ran before the run.

    A member that was already fenced before the run stays fenced, with no window in which it could start. A member that
    was removed from the cluster is not restarted either. If that member is a static pod, it stays fenced, because
    kubelet would start it as soon as its manifest returned.
    """
    driver, host, run = kinds.of(member.deployment), context.host(member), context.plan.run
    removed = any(step.kind == "remove member" and step.id in context.journal.begun for step in context.steps())
    remaining_fence = context.holder or member.deployment.fenced_by
    remaining_fence = remaining_fence or (f"{BY_HAND}{run}" if removed and driver.STARTS_AT_ONCE else "")
    driver.put_back(host, member.deployment, fence, remaining_fence)
    if (
        member.was_running
        and not remaining_fence
        and not removed
        and not host.call(processes.holders_of, folders_of(member))
    ):
        driver.start(host, member.deployment, Path(context.tools(member).etcd))
        if any(other.config.corrupt_check for other in context.plan.members):
            time.sleep(start.APART)


STEP = StepType(
    kind="fence",
    does="prevents a member's etcd from starting, stops it, and tests the fence with a start attempt",
    by_hand=by_hand,
    do=do,
    result=Fenced,
    undo=undo,
    undoing="restore the original configuration",
    undone_in_turn=True,
)
