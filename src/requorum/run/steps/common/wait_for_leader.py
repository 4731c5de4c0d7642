"""Wait until the members that were started first have a leader; only then may the others join."""

from dataclasses import dataclass

from requorum.procedures.model import Plan
from requorum.proof import prove
from requorum.run.support.context import Context
from requorum.run.support.manual_commands import ctl
from requorum.run.support.step_type import StepType
from requorum.shellwords import Line, line


@dataclass(frozen=True, slots=True, kw_only=True)
class Led:
    """The members that are healthy."""

    healthy: tuple[str, ...]


def by_hand(plan: Plan, _: None) -> tuple[Line, ...]:
    first = [member for member in plan.members if member.name in plan.first]
    return (line(*ctl(first), "endpoint", "health", note="until every one is healthy"),)


def do(context: Context, _: None) -> Led:
    """Raises RequorumError when they do not become healthy in time."""
    plan = context.plan
    for member in plan.started:
        if member.name in plan.first:
            prove.wait_healthy(context.asked_of(member), context.dead)
    return Led(healthy=plan.first)


STEP = StepType(
    kind="wait for a leader",
    does="waits until the members that were started first have a leader; only then may the others join",
    by_hand=by_hand,
    do=do,
    result=Led,
    waits=f"{prove.HEALTH_SECONDS:.0f} s at most",
)
