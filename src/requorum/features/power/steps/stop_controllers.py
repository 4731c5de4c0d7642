"""Stop the controller manager and scheduler on a host until the next boot."""

from requorum.base.shell.shellwords import Line
from requorum.features.power.plans.shutdown import CONTROLLERS
from requorum.features.power.steps import power
from requorum.plans.model import Plan, PlanHost
from requorum.runs.support.context import Context
from requorum.runs.support.step_type import StepType


def runbook_lines(_: Plan, host: PlanHost) -> tuple[Line, ...]:
    return power.stop_commands(host, CONTROLLERS)


def do(context: Context, host: PlanHost) -> power.Outcome:
    """Stop the host's controller manager and scheduler.

    They are stopped first, because they would otherwise treat stopped nodes as failed and reschedule their pods.
    """
    return power.stop_components(context.connections[host.name], host, CONTROLLERS)


STEP = StepType(
    kind="stop controllers",
    description="stops the controller manager and scheduler on a host",
    runbook_lines=runbook_lines,
    do=do,
    result=power.Outcome,
    repeat="always",
)
