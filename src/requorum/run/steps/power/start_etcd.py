"""Start a member as it is: a shutdown's fence is lifted, and nothing of its configuration changes."""

from requorum.deployments import kinds, kubelet
from requorum.evidence.model import is_power_run
from requorum.hosts.system import systemd
from requorum.procedures.model import Plan, PlanMember
from requorum.run.steps.common import start, stop_services
from requorum.run.support.context import Context
from requorum.run.support.step_type import StepType
from requorum.shellwords import Line


def by_hand(plan: Plan, member: PlanMember) -> tuple[Line, ...]:
    typed, by = kinds.by_hand(member.deployment), member.deployment.fenced_by
    return (*(typed.lift(member.deployment, by, {}, {}, member.config) if by else ()), *start.by_hand(plan, member))


def do(context: Context, member: PlanMember) -> start.Started:
    """Does not wait for quorum."""
    kind, host = kinds.of(member.deployment), context.host(member)
    if is_power_run(by := kind.fenced_by(host, member.deployment)):
        kind.put_back(host, member.deployment, by)
    if member.pod_image:
        host.call(systemd.unfence, [kubelet.UNIT], [context.plan.run, *stop_services.taken_over(context.plan)])
    return start.do(context, member)


STEP = StepType(
    kind="switch on",
    does="lifts a shutdown's fence, and starts a member as it is",
    by_hand=by_hand,
    do=do,
    result=start.Started,
    spaced=True,
)
