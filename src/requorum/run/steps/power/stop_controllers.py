"""Stop the controller manager and scheduler on a host until the next boot."""

from requorum.procedures.model import Plan, PlanHost
from requorum.procedures.shutdown import CONTROLLERS
from requorum.run.support import power
from requorum.run.support.context import Context
from requorum.run.support.step_type import StepType
from requorum.shell.shellwords import Line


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
