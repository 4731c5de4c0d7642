"""Write the cluster token and state to a member's configuration before its first start. This lifts the fence."""

from dataclasses import dataclass, field

from requorum.deployments import kinds
from requorum.procedures import configuration
from requorum.procedures.model import Plan, PlanMember
from requorum.run.support import leftover_fences
from requorum.run.support.context import Context, folders_of, nothing_runs, take_out_written
from requorum.run.support.step_type import StepType
from requorum.shellwords import Line


@dataclass(frozen=True, slots=True, kw_only=True)
class Configured:
    """The settings that were written to the member's configuration, by name."""

    settings: dict[str, str] = field(default_factory=dict)


def by_hand(plan: Plan, member: PlanMember) -> tuple[Line, ...]:
    changes, temporary = configuration.settings(plan, member), configuration.for_now(plan, member)
    return kinds.by_hand(member.deployment).lift(member.deployment, plan.run, changes, temporary, member.config)


def do(context: Context, member: PlanMember) -> Configured:
    """Change only the required settings, and lift the fence. The original configuration stays set aside."""
    driver, host = kinds.of(member.deployment), context.host(member)
    if driver.fenced_by(host, member.deployment):
        nothing_runs(context, member)
    if member.role == "replace" and member.deployment.supervised:  # its host may have missed the end of an earlier run
        layouts = [(other.host, other.place) for other in context.members]
        is_finished = leftover_fences.finished_on(context.connections, layouts)
        leftover_fences.release(host, lambda run: run in context.plan.earlier_runs or is_finished(run))
    changes = configuration.settings(context.plan, member)
    temporary = configuration.for_now(context.plan, member)
    driver.lift(host, member.deployment, context.plan.run, changes, temporary)
    return Configured(settings=changes)


def undo(context: Context, member: PlanMember) -> None:
    """Fence the member again and stop its etcd, which may have been running since this step started.

    For a replaced member, also set aside the files that etcd wrote, because no install step exists to do that.
    """
    driver, host = kinds.of(member.deployment), context.host(member)
    driver.fence(host, member.deployment, context.plan.run)
    driver.forget(host, member.deployment)
    driver.stop(host, member.deployment, folders_of(member))
    if member.role == "replace":
        take_out_written(context, member)


STEP = StepType(
    kind="configure",
    does="writes the cluster token and state to a member's configuration, which lifts the fence",
    by_hand=by_hand,
    do=do,
    result=Configured,
    undo=undo,
    undoing="fence and stop the started members",
    moves_data=True,
    undone_in_turn=True,
)
