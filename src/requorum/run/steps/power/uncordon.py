"""Wait for the nodes, then uncordon those that a shutdown has cordoned, and no others."""

import time

from requorum import shellwords
from requorum.errors import RequorumError
from requorum.kubernetes import cordons, nodes
from requorum.kubernetes.kubectl import SECONDS, Kubectl
from requorum.kubernetes.objects import Object, some
from requorum.procedures.model import Plan
from requorum.proof import aftercare
from requorum.reasons import Reason, add_warnings, with_warnings
from requorum.run.steps.power import verify_startup
from requorum.run.support import power
from requorum.run.support.context import Context
from requorum.run.support.power import Outcome
from requorum.run.support.step_type import StepType
from requorum.shellwords import Line, line, operands

NAMES_PER_LINE = 50
MAX_POD_LOOKUPS = 10
"""The pods are named for this many missing nodes. Each lookup can make the API server scan all pods."""


def by_hand(plan: Plan, _: None) -> tuple[Line, ...]:
    names = plan.power.cordoned or ("NODE...",)
    batches = (names[start : start + NAMES_PER_LINE] for start in range(0, len(names), NAMES_PER_LINE))
    return (
        line("kubectl", "wait", "--for=condition=Ready", "nodes", "--all"),
        *(line("kubectl", "uncordon", *operands(*batch)) for batch in batches),
    )


def do(context: Context, _: None) -> Outcome:
    """Leaves what somebody else has cordoned. Raises RequorumError where nodes that the certificate names stay cordoned."""
    back = verify_startup.STEP.of(context.journal)
    if back is None or back.proof is None:
        return Outcome()
    try:
        kubectl = power.kubectl(context)
        return _uncordon(context, kubectl) if kubectl else Outcome()
    except RequorumError as err:
        context.go_on()
        why = "; ".join([err.message, *aftercare.look(context.asked_of(context.plan.speaker))])
        if context.plan.power.cordoned:
            raise RequorumError(f"etcd is back, and nodes stay cordoned: {why}", hint=err.hint) from err
        return add_warnings(Outcome(), Reason(code="nodes-not-checked", text=f"the nodes were not looked at: {why}"))


def _uncordon(context: Context, kubectl: Kubectl) -> Outcome:
    """Uncordon missing nodes too: a taint keeps pods off them, and their network may need a pod that waits for a node."""
    every, missing = _wait_for_nodes(context, kubectl)
    recorded = set(context.plan.power.cordoned)
    ours = [node for node in every if node.cordoned_by_us(recorded)]
    power.until(context, lambda: cordons.change(kubectl, ours, cordon=False, go_on=context.go_on), SECONDS)
    result = Outcome(
        done=tuple(node.name for node in ours),
        left=tuple(node.name for node in every if node.spec.unschedulable and not node.cordoned_by_us(recorded)),
        notes=(f"{len(every) - len(missing)} of {len(every)} nodes are Ready",),
    )
    pods = {name: _describe_pods(kubectl, name) for name in missing[:MAX_POD_LOOKUPS]}
    return with_warnings(result, (_not_back(name, pods.get(name, "")) for name in missing))


def _wait_for_nodes(context: Context, kubectl: Kubectl) -> tuple[tuple[Object, ...], list[str]]:
    """Return all nodes, and the names of those that did not come back in time.

    A Ready condition may date from before the outage, so it counts only after a new heartbeat. Until the heartbeats
    arrive only the leases are polled, which are much smaller than the nodes.
    """
    before = power.until(context, lambda: nodes.heartbeats(kubectl), SECONDS)
    deadline = time.monotonic() + context.plan.power.ready_seconds
    names = [node.name for node in power.until(context, lambda: nodes.listed(kubectl), SECONDS)]

    def silent() -> set[str]:
        now = nodes.heartbeats(kubectl)
        return {name for name in names if now.get(name) == before.get(name)}

    stale = power.until(context, silent, max(deadline - time.monotonic(), 0), lambda found: not found)
    every = power.until(
        context,
        lambda: nodes.listed(kubectl),
        max(deadline - time.monotonic(), 0),
        lambda found: all(node.ready for node in found),
    )
    return every, [node.name for node in every if not node.ready or node.name in stale]


def _describe_pods(kubectl: Kubectl, name: str) -> str:
    try:
        pods = nodes.pods_on(kubectl, name)
    except RequorumError as err:
        return f", and its pods could not be listed ({err.message})"
    return f", nor are its pods ({some(pods)})" if pods else ""


def _not_back(name: str, pods: str) -> Reason:
    delete = shellwords.join(["kubectl", "delete", "node", name])
    return Reason(
        code="node-not-ready",
        subject=name,
        text=f"node {name} is not back{pods}: switch it on; if it is gone for good: {delete}",
    )


STEP = StepType(
    kind="uncordon",
    does="waits for the nodes, and uncordons those that a shutdown has cordoned",
    by_hand=by_hand,
    do=do,
    result=Outcome,
    waits="until every kubelet has reported",
)
