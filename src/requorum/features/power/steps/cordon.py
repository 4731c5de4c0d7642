"""Cordon all schedulable nodes, so that the first node to come back does not receive all the pods."""

from requorum.base.messages.reasons import Reason
from requorum.base.shell.shellwords import Line, line
from requorum.features.power import nodes
from requorum.features.power.steps import power
from requorum.features.power.steps.power import Outcome
from requorum.plans.model import Plan
from requorum.runs.support.context import Context
from requorum.runs.support.step_type import StepType


def runbook_lines(_: Plan, __: None) -> tuple[Line, ...]:
    return (
        line("kubectl", "get", "nodes", note="note which nodes are already SchedulingDisabled"),
        line("kubectl", "cordon", "NODE...", note="list every node that is not cordoned yet"),
    )


def do(context: Context, _: None) -> Outcome:
    """Cordon all schedulable nodes.

    In the result, ``done`` lists the nodes that requorum cordoned, and ``left`` those that someone else had cordoned.
    """

    def check_deadline() -> None:
        context.check_interrupt()
        if power.spare_seconds(context) <= 0:
            raise TimeoutError("timed out")

    def cordon() -> Outcome:
        if (kubectl := power.kubectl(context)) is None:
            return Outcome()
        all_nodes = nodes.list_nodes(kubectl)
        nodes.set_cordoned(
            kubectl,
            [node for node in all_nodes if not node.spec.unschedulable],
            cordon=True,
            before_batch=check_deadline,
        )
        recorded = set(context.plan.power.cordoned)
        others = dict.fromkeys(
            node.name for node in all_nodes if node.spec.unschedulable and not node.cordoned_by_us(recorded)
        )
        return Outcome(done=tuple(node.name for node in all_nodes if node.name not in others), left=tuple(others))

    return power.run_optional(context, Reason(code="nodes-not-cordoned", text="not every node was cordoned"), cordon)


STEP = StepType(
    kind="cordon",
    description="cordons the workers, then the control plane nodes",
    runbook_lines=runbook_lines,
    do=do,
    result=Outcome,
)
