"""Stop controller-manager and scheduler on a host, until the next boot."""

from requorum.procedures.shutdown import CONTROLLERS
from requorum.procedures.values import Plan, PlanHost
from requorum.run import power
from requorum.run.context import Context
from requorum.run.steptype import StepType
from requorum.shellwords import Line


def by_hand(_: Plan, host: PlanHost) -> tuple[Line, ...]:
    return power.stop_by_hand(host, CONTROLLERS)


def do(context: Context, host: PlanHost) -> power.Outcome:
    """They go first: they would take nodes that fall silent for lost, and move their pods."""
    return power.stop_programs(context.connections[host.name], host, CONTROLLERS)


STEP = StepType(
    kind="stop controllers",
    does="stops controller-manager and scheduler on a host",
    by_hand=by_hand,
    do=do,
    result=power.Outcome,
    again="always",
)
