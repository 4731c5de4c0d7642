"""Evict the pods: of the workers, then of the control plane's nodes. What does not go in time is the operator's to decide."""

import time
from concurrent.futures import ThreadPoolExecutor

from requorum.abridge import abridged_warnings
from requorum.errors import RequorumError
from requorum.hosts.parallel import process_limit
from requorum.kubernetes import nodes
from requorum.kubernetes.kubectl import Kubectl
from requorum.procedures.model import Plan
from requorum.reasons import Reason, add_warnings, reasons_of, with_warnings
from requorum.run.steps.power import cordon
from requorum.run.support import power
from requorum.run.support.context import Context
from requorum.run.support.power import Outcome
from requorum.run.support.step_type import StepType
from requorum.shellwords import Line, line

AT_ONCE = 16
TRY_SECONDS = 10.0
"""kubectl is called anew after so long, so that a Ctrl-C is heard."""


def by_hand(plan: Plan, _: None) -> tuple[Line, ...]:
    timeout = f"--timeout={plan.power.drain:.0f}s"
    return (line("kubectl", "drain", *nodes.DRAIN, timeout, "NODE", note="each, workers first"),)


def do(context: Context, _: None) -> Outcome:
    """Raises RequorumError where pods are left, unless the operator lets the run go on."""
    if not (cordoned := cordon.STEP.of(context.journal)) or cordoned.warnings:
        # kubectl would cordon them in its own name
        return add_warnings(Outcome(), Reason(code="nodes-not-drained", text="no node was drained"))
    outcome = power.optional(
        context, Reason(code="nodes-not-drained", text="not every node was drained"), lambda: _all(context)
    )
    if not outcome.left or context.plan.power.force:
        return outcome
    warnings = abridged_warnings(reasons_of(outcome))
    question = "\n".join([*warnings, "If you go on, those pods end with their machines."])
    if context.yes or not context.ask(question):
        raise RequorumError("; ".join(warnings), hint="requorum shutdown without --drain leaves those pods")
    return outcome


def _all(context: Context) -> Outcome:
    if (kubectl := power.kubectl(context)) is None:
        return Outcome()
    deadline = time.monotonic() + min(context.plan.power.drain, power.spare(context) - TRY_SECONDS)
    ready = [node for node in nodes.listed(kubectl) if node.ready and node.spec.unschedulable]
    held: dict[str, str] = {}
    for last in (False, True):
        names = [node.name for node in ready if node.control_plane == last]
        with ThreadPoolExecutor(process_limit(AT_ONCE)) as pool:
            held.update(zip(names, pool.map(lambda name: _one(context, kubectl, name, deadline), names), strict=True))
    result = Outcome(
        done=tuple(name for name, why in held.items() if not why),
        left=tuple(name for name, why in held.items() if why),
    )
    return with_warnings(
        result,
        (
            Reason(code="nodes-not-drained", subject=name, text=f"{name} was not drained in time: {why}")
            for name, why in held.items()
            if why
        ),
    )


def _one(context: Context, kubectl: Kubectl, name: str, deadline: float) -> str:
    if (left := deadline - time.monotonic()) <= 0:
        return "its turn did not come"
    return power.until(context, lambda: nodes.drain(kubectl, name, min(TRY_SECONDS, left)), left, lambda why: not why)


STEP = StepType(
    kind="drain",
    does="evicts the pods of the workers, then of the control plane's nodes",
    by_hand=by_hand,
    do=do,
    result=Outcome,
    asks=True,
)
