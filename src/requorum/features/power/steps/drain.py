"""Drain the workers, then the control plane nodes. If pods remain at the timeout, ask whether to continue."""

import threading
import time

from requorum.base.errors import RequorumError
from requorum.base.messages.hint import Hint
from requorum.base.messages.long_lists import abridged_warnings
from requorum.base.messages.reasons import Reason, add_warnings, reasons_of, with_warnings
from requorum.base.messages.suggestion import suggest
from requorum.base.shell.shellwords import Line, line
from requorum.features.power import nodes
from requorum.features.power.steps import cordon, power
from requorum.features.power.steps.power import Outcome
from requorum.hosts.parallel import parallel_map, process_limit
from requorum.plans.model import Plan
from requorum.runs.kubernetes.kubectl import Kubectl
from requorum.runs.support.context import Context
from requorum.runs.support.step_type import StepType

MAX_PARALLEL_DRAINS = 16
ATTEMPT_SECONDS = 10.0
"""Time limit for one ``kubectl drain`` call, in seconds. Short, repeated calls keep Ctrl-C responsive."""


def runbook_lines(plan: Plan, _: None) -> tuple[Line, ...]:
    timeout = f"--timeout={plan.power.drain:.0f}s"
    return (line("kubectl", "drain", *nodes.DRAIN_FLAGS, timeout, "NODE", note="repeat for each node, workers first"),)


def do(context: Context, _: None) -> Outcome:
    """Drain the nodes. Raises RequorumError if pods remain, unless the shutdown is forced or the operator confirms."""
    if not (cordoned := cordon.STEP.result_in(context.journal)) or cordoned.warnings:
        # `kubectl drain` would cordon the nodes itself, and they would not be marked as cordoned by requorum.
        return add_warnings(Outcome(), Reason(code="nodes-not-drained", text="no node was drained"))
    outcome = power.run_optional(
        context, Reason(code="nodes-not-drained", text="not every node was drained"), lambda: _drain_nodes(context)
    )
    if not outcome.left or context.plan.power.force:
        return outcome
    warnings = abridged_warnings(reasons_of(outcome))
    question = "\n".join(
        [*warnings, "If you continue, the remaining pods will be terminated when their machines shut down."]
    )
    if context.yes or not context.ask(question):
        raise RequorumError(
            "; ".join(warnings),
            hint=Hint("run ", suggest("shutdown"), " without --drain to shut down without evicting these pods"),
        )
    return outcome


def _drain_nodes(context: Context) -> Outcome:
    if (kubectl := power.kubectl(context)) is None:
        return Outcome()
    deadline = time.monotonic() + min(context.plan.power.drain, power.spare_seconds(context) - ATTEMPT_SECONDS)
    ready = [node for node in nodes.list_nodes(kubectl) if node.ready and node.spec.unschedulable]
    errors: dict[str, str] = {}
    for control_plane in (False, True):
        names = [node.name for node in ready if node.control_plane == control_plane]
        errors |= drain_in_parallel(context, kubectl, names, deadline)
    result = Outcome(
        done=tuple(name for name, error in errors.items() if not error),
        left=tuple(name for name, error in errors.items() if error),
    )
    return with_warnings(
        result,
        (
            Reason(code="nodes-not-drained", subject=name, text=f"{name} was not drained in time: {error}")
            for name, error in errors.items()
            if error
        ),
    )


def drain_in_parallel(context: Context, kubectl: Kubectl, names: list[str], deadline: float) -> dict[str, str]:
    """Drain the nodes, and return each one's error message (empty on success). An exception cancels the queued nodes."""
    failed = threading.Event()

    def drain(name: str) -> str:
        try:
            return "canceled" if failed.is_set() else _drain_node(context, kubectl, name, deadline)
        except BaseException:
            failed.set()
            raise

    return dict(zip(names, parallel_map(drain, names, limit=process_limit(MAX_PARALLEL_DRAINS)), strict=True))


def _drain_node(context: Context, kubectl: Kubectl, name: str, deadline: float) -> str:
    if (remaining := deadline - time.monotonic()) <= 0:
        return "the time limit expired before draining started"
    return power.poll(
        context, lambda: nodes.drain(kubectl, name, min(ATTEMPT_SECONDS, remaining)), remaining, lambda error: not error
    )


STEP = StepType(
    kind="drain",
    description="drains the workers, then the control plane nodes",
    runbook_lines=runbook_lines,
    do=do,
    result=Outcome,
    interactive=True,
)
