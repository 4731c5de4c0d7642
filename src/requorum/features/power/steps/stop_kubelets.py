"""Stop kubelet on a host until the next boot."""

from requorum.base.shell.shellwords import Line
from requorum.features.power.plans.shutdown import KUBELETS
from requorum.features.power.steps import power
from requorum.plans.model import Plan, PlanHost
from requorum.runs.support.context import Context
from requorum.runs.support.step_type import StepType


def runbook_lines(_: Plan, host: PlanHost) -> tuple[Line, ...]:
    return power.stop_commands(host, KUBELETS)


def do(context: Context, host: PlanHost) -> power.Outcome:
    """Stop the host's kubelet, leaving its pods running.

    This step does not run on worker nodes, which need kubelet for graceful node shutdown.
    """
    return power.stop_components(context.connections[host.name], host, KUBELETS)


STEP = StepType(
    kind="stop kubelets",
    description="stops kubelet on a host",
    runbook_lines=runbook_lines,
    do=do,
    result=power.Outcome,
    repeat="always",
)
