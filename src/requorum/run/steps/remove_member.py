"""Remove the broken member from its cluster."""

from dataclasses import dataclass

from requorum.procedures.values import Plan
from requorum.run import alive, membership
from requorum.run.by_hand import ctl
from requorum.run.context import Context
from requorum.run.steptype import StepType
from requorum.shellwords import Line, line


@dataclass(frozen=True, slots=True, kw_only=True)
class Removed:
    """The id, in hexadecimal."""

    removed: str


def by_hand(plan: Plan, _: None) -> tuple[Line, ...]:
    return (line(*ctl((plan.speaker,)), "member", "remove", f"{plan.replaces:x}"),)


def do(context: Context, _: None) -> Removed:
    """Remove the broken member by its id."""
    wanted = context.plan.replaces
    listed = membership.listed(context)
    alive.refuse_answering(context.plan, listed, [context.host(member) for member in membership.keeping(context)])
    if any(peer.id == wanted for peer in listed):
        membership.change(context, "member", "remove", f"{wanted:x}")
    return Removed(removed=f"{wanted:x}")


STEP = StepType(
    kind="remove member",
    does="removes the broken member from the cluster, by its id",
    by_hand=by_hand,
    do=do,
    result=Removed,
)
