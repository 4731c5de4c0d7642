"""Stop the API server on a host until the next boot."""

from requorum.procedures.model import Plan, PlanHost
from requorum.procedures.shutdown import API_SERVERS
from requorum.run.support import power
from requorum.run.support.context import Context
from requorum.run.support.step_type import StepType
from requorum.shell.shellwords import Line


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
