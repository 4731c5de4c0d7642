"""Write the initial-cluster settings to a member's configuration and lift its fence, so that etcd can start."""

from dataclasses import dataclass, field

from requorum.deployments import kinds
from requorum.procedures import configuration
from requorum.procedures.model import Plan, PlanMember
from requorum.run.support import leftover_fences
from requorum.run.support.context import Context, member_directories, require_stopped, set_aside_new_data
from requorum.run.support.step_type import StepType
from requorum.shellwords import Line


@dataclass(frozen=True, slots=True, kw_only=True)
class Configured:
    """The settings that were written to the member's configuration, by name."""

    settings: dict[str, str] = field(default_factory=dict)


def runbook_lines(plan: Plan, member: PlanMember) -> tuple[Line, ...]:
    changes, temporary = (
        configuration.permanent_settings(plan, member),
        configuration.first_start_settings(plan, member),
    )
    return kinds.manual_commands_for(member.deployment).lift_fence(
        member.deployment, plan.run, changes, temporary, member.config
    )


def do(context: Context, member: PlanMember) -> Configured:
    """Write the settings that the member needs to start, and lift its fence. The original configuration is preserved."""
    driver, host = kinds.driver_for(member.deployment), context.host(member)
    if driver.fenced_by(host, member.deployment):
        require_stopped(context, member)
    if member.role == "replace" and member.deployment.supervised:  # its host may have missed the end of an earlier run
        layouts = [(other.host, other.place) for other in context.members]
        is_finished = leftover_fences.finished_on(context.connections, layouts)
        leftover_fences.release(host, lambda run: run in context.plan.earlier_runs or is_finished(run))
    changes = configuration.permanent_settings(context.plan, member)
    temporary = configuration.first_start_settings(context.plan, member)
    driver.lift_fence(host, member.deployment, context.plan.run, changes, temporary)
    return Configured(settings=changes)


def undo(context: Context, member: PlanMember) -> None:
    """Fence the member again and stop its etcd, which may have started once this step lifted the fence.

    In a member replacement, also set aside the files that the new etcd wrote. A rebuild does that when it undoes the
    install step, but a replacement has no install step.
    """
    driver, host = kinds.driver_for(member.deployment), context.host(member)
    driver.fence(host, member.deployment, context.plan.run)
    driver.clear_temporary_settings(host, member.deployment)
    driver.stop(host, member.deployment, member_directories(member))
    if member.role == "replace":
        set_aside_new_data(context, member)


STEP = StepType(
    kind="configure",
    description="writes the initial-cluster settings that a member needs, and lifts its fence",
    runbook_lines=runbook_lines,
    do=do,
    result=Configured,
    undo=undo,
    undo_title="fence and stop the started members",
    moves_data=True,
    undo_sequential=True,
)
