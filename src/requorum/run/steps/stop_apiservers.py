"""Stop the API server on a host, until the next boot."""

from requorum.procedures.shutdown import API_SERVERS
from requorum.procedures.values import Plan, PlanHost
from requorum.run import power
from requorum.run.context import Context
from requorum.run.steptype import StepType
from requorum.shellwords import Line


def by_hand(_: Plan, host: PlanHost) -> tuple[Line, ...]:
    return power.stop_by_hand(host, API_SERVERS)


def do(context: Context, host: PlanHost) -> power.Outcome:
    """After this, Kubernetes writes nothing more."""
    return power.stop_programs(context.connections[host.name], host, API_SERVERS)


STEP = StepType(
    kind="stop apiservers",
    does="stops the API server on a host",
    by_hand=by_hand,
    do=do,
    result=power.Outcome,
    again="always",
)
