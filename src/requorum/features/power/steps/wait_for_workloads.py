"""Report the workloads that do not become ready after a startup, and the possible causes."""

from requorum.base.errors import RequorumError
from requorum.base.messages.reasons import Reason, add_warnings
from requorum.base.shell.shellwords import Line, line
from requorum.features.power import nodes
from requorum.features.power.steps import power, uncordon
from requorum.features.power.steps.power import Outcome
from requorum.plans.model import Plan
from requorum.runs.kubernetes.objects import abbreviate_names
from requorum.runs.support.context import Context
from requorum.runs.support.step_type import StepType
from requorum.runs.verify import kubernetes


def runbook_lines(_: Plan, __: None) -> tuple[Line, ...]:
    return (line("kubectl", "get", "deployments,statefulsets,daemonsets", "--all-namespaces"),)


def do(context: Context, _: None) -> Outcome:
    """Wait for the workloads to become ready. Do nothing if the uncordon step could not check the nodes."""
    if not (uncordoned := uncordon.STEP.result_in(context.journal)) or not uncordoned.notes:
        return Outcome()
    try:
        if (kubectl := power.kubectl(context)) is None:
            return Outcome()
        not_ready = power.poll(
            context,
            lambda: [
                f"{workload.title} ({workload.missing} not ready)"
                for workload in nodes.workloads(kubectl)
                if workload.missing
            ],
            context.plan.power.ready_seconds,
            lambda names: not names,
        )
    except RequorumError as err:
        context.check_interrupt()
        return add_warnings(
            Outcome(), Reason(code="workloads-not-checked", text=f"the workloads were not checked: {err.message}")
        )
    result = Outcome(
        notes=kubernetes.kubernetes_notes(context.client_of(context.plan.speaker)),
    )
    if not not_ready:
        return result
    text = f"not all pods are ready: {abbreviate_names(not_ready)}; run `kubectl get events -A` to find out why"
    return add_warnings(result, Reason(code="pods-not-ready", text=text))


STEP = StepType(
    kind="wait for workloads",
    description="waits for the pods of Deployments, StatefulSets and DaemonSets, and reports the workloads that are not ready",
    runbook_lines=runbook_lines,
    do=do,
    result=Outcome,
    wait_note="waiting for pods to become ready",
)
