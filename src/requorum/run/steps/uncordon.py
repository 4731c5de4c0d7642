"""Wait for the nodes, then uncordon those that a shutdown has cordoned, and no others."""

from requorum.errors import RequorumError
from requorum.kubernetes import nodes
from requorum.kubernetes.kubectl import SECONDS, Kubectl
from requorum.kubernetes.objects import some
from requorum.procedures.values import Plan
from requorum.proof import aftercare
from requorum.reasons import Reason, add_warnings, with_warnings
from requorum.run import power
from requorum.run.context import Context
from requorum.run.power import Outcome
from requorum.run.steps import prove_return
from requorum.run.steptype import StepType


def by_hand(plan: Plan, _: None) -> tuple[str, ...]:
    cordoned = " ".join(plan.power.cordoned)
    return ("kubectl wait --for=condition=Ready nodes --all", f"kubectl uncordon {cordoned or 'NODE…'}")


def do(context: Context, _: None) -> Outcome:
    """Leaves what somebody else has cordoned. Raises RequorumError where nodes that the certificate names stay cordoned."""
    back = prove_return.STEP.of(context.journal)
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
    """A node still says Ready from before the outage: only a heartbeat since counts. One that stays away is uncordoned too, for
    its own taint keeps pods off it, and its network may need a pod that waits for a node."""
    before = power.until(context, lambda: nodes.heartbeats(kubectl), SECONDS)

    def away() -> list[str]:
        now = nodes.heartbeats(kubectl)
        return [
            node.name for node in nodes.listed(kubectl) if not node.ready or now.get(node.name) == before.get(node.name)
        ]

    gone = power.until(context, away, context.plan.power.ready_seconds, lambda names: not names)
    every = nodes.listed(kubectl)
    ours = [node.name for node in every if node.cordoned_by_us]
    power.until(context, lambda: nodes.cordon(kubectl, ours, on=False), SECONDS)
    result = Outcome(
        done=tuple(ours),
        left=tuple(node.name for node in every if node.spec.unschedulable and not node.cordoned_by_us),
        notes=(f"{len(every) - len(gone)} of {len(every)} nodes are Ready",),
    )
    return with_warnings(result, (_not_back(kubectl, name) for name in gone))


def _not_back(kubectl: Kubectl, name: str) -> Reason:
    pods = nodes.pods_on(kubectl, name)
    bound = f", nor are its pods ({some(pods)})" if pods else ""
    return Reason(
        code="node-not-ready",
        subject=name,
        text=f"node {name} is not back{bound}: switch it on; if it is gone for good: kubectl delete node {name}",
    )


STEP = StepType(
    kind="uncordon",
    does="waits for the nodes, and uncordons those that a shutdown has cordoned",
    by_hand=by_hand,
    do=do,
    result=Outcome,
    waits="until every kubelet has reported",
)
