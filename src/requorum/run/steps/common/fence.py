"""Make sure that nothing can start a member's etcd, stop the one that runs, and prove it by trying."""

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
    """The processes that were ended, and what the attempt to start etcd came to."""

    stopped: tuple[int, ...] = ()
    refused: str = ""


def by_hand(plan: Plan, member: PlanMember) -> tuple[Line, ...]:
    return kinds.by_hand(member.deployment).fence(member.deployment, plan.run)


def do(context: Context, member: PlanMember) -> Fenced:
    """Fence first (something may be restarting etcd every few seconds), then stop, then try to start."""
    others = [other.name for other in context.plan.members if other.name != member.name]
    changed = f"{member.name} runs on as it was" + (f"; {', '.join(others)} may be fenced" if others else "")
    refuse_living(context, [member], changed)
    kind, host, deployment = kinds.of(member.deployment), context.host(member), member.deployment
    kind.fence(host, deployment, context.plan.run)
    stopped = kind.stop(host, deployment, folders_of(member))
    proof = kind.prove_fence(host, deployment, Path(context.tools(member).etcd), folders_of(member))
    return Fenced(stopped=stopped, refused=proof[:300])


def undo(context: Context, member: PlanMember) -> None:
    put_back(context, member, context.plan.run)


def put_back(context: Context, member: PlanMember, fence: str) -> None:
    """Replace the fence of this name by the member's own configuration; start etcd again if it ran before the run, and may.

    A member that somebody had fenced before the run is as it was found: it stays fenced, and the configuration never passes
    through where something could start it. One that was removed from its cluster is not started either: nobody knows it any
    more; kubelet would start it as soon as its manifest is back.
    """
    kind, host, run = kinds.of(member.deployment), context.host(member), context.plan.run
    removed = any(step.kind == "remove member" and step.id in context.journal.begun for step in context.steps())
    holder = context.holder or member.deployment.fenced_by
    holder = holder or (f"{BY_HAND}{run}" if removed and kind.STARTS_AT_ONCE else "")
    kind.put_back(host, member.deployment, fence, holder)
    if member.was_running and not holder and not removed and not host.call(processes.holders_of, folders_of(member)):
        kind.start(host, member.deployment, Path(context.tools(member).etcd))
        if any(other.config.corrupt_check for other in context.plan.members):
            time.sleep(start.APART)


STEP = StepType(
    kind="fence",
    does="makes sure that nothing can start a member's etcd, stops the one that runs, and proves it by trying",
    by_hand=by_hand,
    do=do,
    result=Fenced,
    undo=undo,
    undoing="put the configuration back",
    undone_in_turn=True,
)
