"""Report the workloads that do not become ready after a startup, and the possible causes."""

from requorum.errors import RequorumError
from requorum.kubernetes import nodes
from requorum.kubernetes.objects import abbreviate_names
from requorum.messages.reasons import Reason, add_warnings
from requorum.procedures.model import Plan
from requorum.proof import kubernetes
from requorum.run.steps.power import uncordon
from requorum.run.support import power
from requorum.run.support.context import Context
from requorum.run.support.power import Outcome
from requorum.run.support.step_type import StepType
from requorum.shell.shellwords import Line, line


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
