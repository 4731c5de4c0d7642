"""Wait for the members that were started first to elect a leader. The others must not join before then."""

from dataclasses import dataclass

from requorum.procedures.model import Plan
from requorum.proof import prove
from requorum.run.support.context import Context
from requorum.run.support.manual_commands import ctl
from requorum.run.support.step_type import StepType
from requorum.shellwords import Line, line


@dataclass(frozen=True, slots=True, kw_only=True)
class Led:
    """The members that were started first and have become healthy."""

    healthy: tuple[str, ...]


def by_hand(plan: Plan, _: None) -> tuple[Line, ...]:
    first = [member for member in plan.members if member.name in plan.first]
    return (line(*ctl(first), "endpoint", "health", note="repeat until all of these members are healthy"),)


def do(context: Context, _: None) -> Led:
    """Wait for the members that were started first to become healthy. Raise RequorumError on timeout."""
    plan = context.plan
    for member in plan.started:
        if member.name in plan.first:
            prove.wait_healthy(context.asked_of(member), context.dead)
    return Led(healthy=plan.first)


STEP = StepType(
    kind="wait for a leader",
    does="waits for the members that were started first to elect a leader before the others join",
    by_hand=by_hand,
    do=do,
    result=Led,
    waits=f"waiting up to {prove.HEALTH_SECONDS:.0f} s for a leader",
)
