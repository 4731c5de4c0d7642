"""Wait for the members that were started first to elect a leader. The others must not join before then."""

from dataclasses import dataclass

from requorum.base.shell.shellwords import Line, line
from requorum.plans.model import Plan
from requorum.runs.support.context import Context
from requorum.runs.support.manual_commands import etcdctl_argv
from requorum.runs.support.step_type import StepType
from requorum.runs.verify import prove


@dataclass(frozen=True, slots=True, kw_only=True)
class LeaderElected:
    """The members that were started first and have become healthy."""

    healthy: tuple[str, ...]


def runbook_lines(plan: Plan, _: None) -> tuple[Line, ...]:
    first = [member for member in plan.members if member.name in plan.first]
    return (line(*etcdctl_argv(first), "endpoint", "health", note="repeat until all of these members are healthy"),)


def do(context: Context, _: None) -> LeaderElected:
    """Wait for the members that were started first to become healthy. Raises RequorumError on timeout."""
    plan = context.plan
    for member in plan.started:
        if member.name in plan.first:
            prove.wait_healthy(context.client_of(member), context.down_reason)
    return LeaderElected(healthy=plan.first)


STEP = StepType(
    kind="wait for a leader",
    description="waits until the first group of members has elected a leader, before the others join",
    runbook_lines=runbook_lines,
    do=do,
    result=LeaderElected,
    wait_note=f"waiting up to {prove.HEALTH_SECONDS:.0f} s for a leader",
)
