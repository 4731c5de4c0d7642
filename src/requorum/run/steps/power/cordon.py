"""Cordon every node that is not cordoned yet, so that the first to come back does not get all the pods."""

from requorum.kubernetes import cordons, nodes
from requorum.procedures.model import Plan
from requorum.reasons import Reason
from requorum.run.support import power
from requorum.run.support.context import Context
from requorum.run.support.power import Outcome
from requorum.run.support.step_type import StepType
from requorum.shellwords import Line, line


def by_hand(_: Plan, __: None) -> tuple[Line, ...]:
    return (
        line("kubectl", "get", "nodes", note="note those that are SchedulingDisabled"),
        line("kubectl", "cordon", "NODE...", note="all others"),
    )


def do(context: Context, _: None) -> Outcome:
    """Returns the nodes that a shutdown has cordoned, and leaves those that somebody else had."""

    def go_on() -> None:
        context.go_on()
        if power.spare(context) <= 0:
            raise TimeoutError("the time ran out")

    def cordon() -> Outcome:
        if (kubectl := power.kubectl(context)) is None:
            return Outcome()
        every = nodes.listed(kubectl)
        cordons.change(kubectl, [node for node in every if not node.spec.unschedulable], cordon=True, go_on=go_on)
        recorded = set(context.plan.power.cordoned)
        others = dict.fromkeys(
            node.name for node in every if node.spec.unschedulable and not node.cordoned_by_us(recorded)
        )
        return Outcome(done=tuple(node.name for node in every if node.name not in others), left=tuple(others))

    return power.optional(context, Reason(code="nodes-not-cordoned", text="not every node was cordoned"), cordon)


STEP = StepType(
    kind="cordon", does="cordons the nodes, the control plane's last", by_hand=by_hand, do=do, result=Outcome
)
