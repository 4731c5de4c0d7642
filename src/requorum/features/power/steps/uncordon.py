"""Wait for the nodes, then uncordon only those that a shutdown cordoned."""

import time

from requorum.base.errors import RequorumError
from requorum.base.messages.reasons import Reason, add_warnings, with_warnings
from requorum.base.shell import shellwords
from requorum.base.shell.shellwords import Line, line, operands
from requorum.features.power import nodes
from requorum.features.power.steps import power, verify_startup
from requorum.features.power.steps.power import Outcome
from requorum.plans.model import Plan
from requorum.runs.kubernetes.kubectl import KUBECTL_SECONDS, Kubectl
from requorum.runs.kubernetes.objects import Object, abbreviate_names
from requorum.runs.support.context import Context
from requorum.runs.support.step_type import StepType
from requorum.runs.verify import kubernetes

NAMES_PER_LINE = 50
MAX_POD_LOOKUPS = 10
"""Maximum number of missing nodes whose pods are listed. Each lookup can make the API server scan all pods."""


def runbook_lines(plan: Plan, _: None) -> tuple[Line, ...]:
    names = plan.power.cordoned or ("NODE...",)
    batches = (names[start : start + NAMES_PER_LINE] for start in range(0, len(names), NAMES_PER_LINE))
    return (
        line("kubectl", "wait", "--for=condition=Ready", "nodes", "--all"),
        *(line("kubectl", "uncordon", *operands(*batch)) for batch in batches),
    )


def do(context: Context, _: None) -> Outcome:
    """Uncordon the nodes that a shutdown cordoned, leaving other cordons in place.

    Raises RequorumError if nodes listed in the shutdown record cannot be uncordoned.
    """
    startup_check = verify_startup.STEP.result_in(context.journal)
    if startup_check is None or startup_check.proof is None:
        return Outcome()
    try:
        kubectl = power.kubectl(context)
        return _uncordon(context, kubectl) if kubectl else Outcome()
    except RequorumError as err:
        context.check_interrupt()
        reason = "; ".join([err.message, *kubernetes.kubernetes_notes(context.client_of(context.plan.speaker))])
        if context.plan.power.cordoned:
            raise RequorumError(
                f"etcd is running again, but nodes are still cordoned: {reason}", hint=err.advice
            ) from err
        return add_warnings(Outcome(), Reason(code="nodes-not-checked", text=f"the nodes were not checked: {reason}"))


def _uncordon(context: Context, kubectl: Kubectl) -> Outcome:
    """Wait for the nodes to become Ready, then uncordon them even if some are still not Ready.

    A node may need a network pod to become Ready, and a cordon can block that pod. Uncordoning such a node is safe,
    because a taint keeps ordinary pods off it.
    """
    all_nodes, missing = _wait_for_nodes(context, kubectl)
    recorded = set(context.plan.power.cordoned)
    to_uncordon = [node for node in all_nodes if node.cordoned_by_us(recorded)]
    power.poll(
        context,
        lambda: nodes.set_cordoned(kubectl, to_uncordon, cordon=False, before_batch=context.check_interrupt),
        KUBECTL_SECONDS,
    )
    result = Outcome(
        done=tuple(node.name for node in to_uncordon),
        left=tuple(node.name for node in all_nodes if node.spec.unschedulable and not node.cordoned_by_us(recorded)),
        notes=(f"{len(all_nodes) - len(missing)} of {len(all_nodes)} nodes are Ready",),
    )
    pods = {name: _describe_pods(kubectl, name) for name in missing[:MAX_POD_LOOKUPS]}
    return with_warnings(result, (_missing_node_warning(name, pods.get(name, "")) for name in missing))


def _wait_for_nodes(context: Context, kubectl: Kubectl) -> tuple[tuple[Object, ...], list[str]]:
    """Return all nodes, and the names of those that did not become Ready in time.

    A Ready condition may date from before the outage, so each node must also renew its lease. The wait polls Lease
    objects first, because they are much smaller than Node objects.
    """
    before = power.poll(context, lambda: nodes.heartbeats(kubectl), KUBECTL_SECONDS)
    deadline = time.monotonic() + context.plan.power.ready_seconds
    names = [node.name for node in power.poll(context, lambda: nodes.list_nodes(kubectl), KUBECTL_SECONDS)]

    def without_heartbeat() -> set[str]:
        heartbeats = nodes.heartbeats(kubectl)
        return {name for name in names if heartbeats.get(name) == before.get(name)}

    stale = power.poll(context, without_heartbeat, max(deadline - time.monotonic(), 0), lambda pending: not pending)
    all_nodes = power.poll(
        context,
        lambda: nodes.list_nodes(kubectl),
        max(deadline - time.monotonic(), 0),
        lambda current_nodes: all(node.ready for node in current_nodes),
    )
    return all_nodes, [node.name for node in all_nodes if not node.ready or node.name in stale]


def _describe_pods(kubectl: Kubectl, name: str) -> str:
    try:
        pods = nodes.pods_on(kubectl, name)
    except RequorumError as err:
        return f", and the node's pods could not be listed ({err.message})"
    return f", so its pods are also unavailable ({abbreviate_names(pods)})" if pods else ""


def _missing_node_warning(name: str, pods: str) -> Reason:
    delete = shellwords.join(["kubectl", "delete", "node", name])
    return Reason(
        code="node-not-ready",
        subject=name,
        text=f"node {name} has not come back{pods}; power it on, or run `{delete}` if it is permanently gone",
    )


STEP = StepType(
    kind="uncordon",
    description="waits for the nodes and uncordons those that a shutdown cordoned",
    runbook_lines=runbook_lines,
    do=do,
    result=Outcome,
    wait_note="waiting for a heartbeat from every kubelet",
)
