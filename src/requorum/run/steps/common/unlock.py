"""Unlock a member at the end."""

from dataclasses import dataclass

from requorum.deployments import kinds
from requorum.hosts.system import systemd
from requorum.procedures.model import Plan, PlanMember
from requorum.run.state import lock
from requorum.run.support.context import Context
from requorum.run.support.step_type import StepType
from requorum.shellwords import Line, line
from requorum.survey.member import shutdown_record


@dataclass(frozen=True, slots=True, kw_only=True)
class Unlocked:
    """The folder that holds what the run set aside."""

    kept: str


def by_hand(_: Plan, member: PlanMember) -> tuple[Line, ...]:
    return (line("rm", "-f", lock.path_of(member)),)


def do(context: Context, member: PlanMember) -> Unlocked:
    """Give the lock back; what was set aside stays until ``requorum cleanup``."""
    kinds.of(member.deployment).forget(context.host(member), member.deployment)
    if services := context.plan.host(member.host).services:
        context.host(member).call(systemd.tidy, [service.unit for service in services])
    if context.plan.kind != "shutdown":
        shutdown_record.close(
            context.host(member), member.place, member.config, context.plan.run, again=context.plan.switches
        )
    lock.release(context.host(member), member, context.plan.run)
    return Unlocked(kept=str(context.work(member)))


STEP = StepType(
    kind="unlock",
    does="gives a member's lock back; what was set aside stays",
    by_hand=by_hand,
    do=do,
    result=Unlocked,
    again="always",
    unlocked=True,
)
