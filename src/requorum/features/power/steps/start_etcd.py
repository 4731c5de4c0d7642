"""Start a member after a shutdown, with its data and configuration unchanged."""

from requorum.base.shell.shellwords import Line
from requorum.deployments import kinds, kubelet
from requorum.hosts.system import systemd
from requorum.plans.model import Plan, PlanMember
from requorum.runs.steps.common import start, stop_services
from requorum.runs.support.context import Context
from requorum.runs.support.step_type import StepType
from requorum.survey.evidence.model import is_power_run


def runbook_lines(plan: Plan, member: PlanMember) -> tuple[Line, ...]:
    manual, fence = kinds.manual_commands_for(member.deployment), member.deployment.fenced_by
    return (
        *(manual.lift_fence(member.deployment, fence, {}, {}, member.config) if fence else ()),
        *start.runbook_lines(plan, member),
    )


def do(context: Context, member: PlanMember) -> start.Started:
    """Lift the shutdown's fence and start the member, without waiting for quorum."""
    driver, host = kinds.driver_for(member.deployment), context.host(member)
    if is_power_run(fence := driver.fenced_by(host, member.deployment)):
        driver.restore_config(host, member.deployment, fence)
    if member.pod_image:
        host.call(systemd.unfence, [kubelet.UNIT], [context.plan.run, *stop_services.inherited_fences(context.plan)])
    return start.do(context, member)


STEP = StepType(
    kind="switch on",
    description="lifts the shutdown's fence and starts a member on its existing data",
    runbook_lines=runbook_lines,
    do=do,
    result=start.Started,
    staggered=True,
)
