"""Start a member after a shutdown, with its data and configuration unchanged."""

from requorum.deployments import kinds, kubelet
from requorum.evidence.model import is_power_run
from requorum.hosts.system import systemd
from requorum.procedures.model import Plan, PlanMember
from requorum.run.steps.common import start, stop_services
from requorum.run.support.context import Context
from requorum.run.support.step_type import StepType
from requorum.shellwords import Line


def by_hand(plan: Plan, member: PlanMember) -> tuple[Line, ...]:
    manual, fence = kinds.by_hand(member.deployment), member.deployment.fenced_by
    return (
        *(manual.lift(member.deployment, fence, {}, {}, member.config) if fence else ()),
        *start.by_hand(plan, member),
    )


def do(context: Context, member: PlanMember) -> start.Started:
    """Lift the shutdown's fence and start the member, without waiting for quorum."""
    driver, host = kinds.of(member.deployment), context.host(member)
    if is_power_run(fence := driver.fenced_by(host, member.deployment)):
        driver.put_back(host, member.deployment, fence)
    if member.pod_image:
        host.call(systemd.unfence, [kubelet.UNIT], [context.plan.run, *stop_services.taken_over(context.plan)])
    return start.do(context, member)


STEP = StepType(
    kind="switch on",
    does="lifts the shutdown's fence and starts a member as is",
    by_hand=by_hand,
    do=do,
    result=start.Started,
    spaced=True,
)
