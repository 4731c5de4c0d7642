"""Remove the broken member from its cluster."""

from dataclasses import dataclass

from requorum.base.shell.shellwords import Line, line
from requorum.plans.model import Plan
from requorum.runs.support import live_guard, member_api
from requorum.runs.support.context import Context
from requorum.runs.support.manual_commands import etcdctl_argv
from requorum.runs.support.step_type import StepType


@dataclass(frozen=True, slots=True, kw_only=True)
class Removed:
    """The ID of the removed member, in hexadecimal."""

    removed: str


def runbook_lines(plan: Plan, _: None) -> tuple[Line, ...]:
    return (line(*etcdctl_argv((plan.speaker,)), "member", "remove", f"{plan.replaces:x}"),)


def do(context: Context, _: None) -> Removed:
    """Remove the broken member by ID, if it is still in the member list."""
    member_id = context.plan.replaces
    peers = member_api.list_members(context)
    live_guard.refuse_if_responding(
        context.plan, peers, [context.host(member) for member in member_api.kept_members(context)]
    )
    if any(peer.id == member_id for peer in peers):
        member_api.change_membership(context, "member", "remove", f"{member_id:x}")
    return Removed(removed=f"{member_id:x}")


STEP = StepType(
    kind="remove member",
    description="removes the broken member from the cluster by ID",
    runbook_lines=runbook_lines,
    do=do,
    result=Removed,
)
