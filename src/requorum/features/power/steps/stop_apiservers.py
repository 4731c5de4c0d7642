"""Stop the API server on a host until the next boot."""

from requorum.base.shell.shellwords import Line
from requorum.features.power.plans.shutdown import API_SERVERS
from requorum.features.power.steps import power
from requorum.plans.model import Plan, PlanHost
from requorum.runs.support.context import Context
from requorum.runs.support.step_type import StepType


def runbook_lines(_: Plan, host: PlanHost) -> tuple[Line, ...]:
    return power.stop_commands(host, API_SERVERS)


def do(context: Context, host: PlanHost) -> power.Outcome:
    """Stop the host's API server, so that it no longer writes to etcd."""
    return power.stop_components(context.connections[host.name], host, API_SERVERS)


STEP = StepType(
    kind="stop apiservers",
    description="stops the API server on a host",
    runbook_lines=runbook_lines,
    do=do,
    result=power.Outcome,
    repeat="always",
)
