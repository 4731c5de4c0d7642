"""Say what does not come back, and what may be in its way."""

from requorum.errors import RequorumError
from requorum.kubernetes import nodes
from requorum.kubernetes.objects import some
from requorum.procedures.model import Plan
from requorum.proof import aftercare
from requorum.reasons import Reason, add_warnings
from requorum.run.steps.power import uncordon
from requorum.run.support import power
from requorum.run.support.context import Context
from requorum.run.support.power import Outcome
from requorum.run.support.step_type import StepType
from requorum.shellwords import Line, line


def by_hand(_: Plan, __: None) -> tuple[Line, ...]:
    return (line("kubectl", "get", "deployments,statefulsets,daemonsets", "--all-namespaces"),)


def do(context: Context, _: None) -> Outcome:
    """Only where the nodes were counted."""
    if not (counted := uncordon.STEP.of(context.journal)) or not counted.notes:
        return Outcome()
    try:
        if (kubectl := power.kubectl(context)) is None:
            return Outcome()
        short = power.until(
            context,
            lambda: [f"{one.title} lacks {one.missing}" for one in nodes.workloads(kubectl) if one.missing],
            context.plan.power.ready_seconds,
            lambda names: not names,
        )
    except RequorumError as err:
        context.go_on()
        return add_warnings(
            Outcome(), Reason(code="workloads-not-checked", text=f"the workloads were not looked at: {err.message}")
        )
    result = Outcome(
        notes=aftercare.look(context.asked_of(context.plan.speaker)),
    )
    if not short:
        return result
    text = f"not all pods are ready: {some(short)}; kubectl get events -A says why"
    return add_warnings(result, Reason(code="pods-not-ready", text=text))


STEP = StepType(
    kind="wait for workloads",
    does="waits until Deployments, StatefulSets and DaemonSets have their pods, and names those that do not",
    by_hand=by_hand,
    do=do,
    result=Outcome,
    waits="until their pods are ready",
)
