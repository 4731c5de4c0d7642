"""Add the new member as a learner: it does not vote yet."""

from dataclasses import dataclass

from requorum.errors import RequorumError
from requorum.procedures.model import Plan
from requorum.run.support import member_api
from requorum.run.support.context import Context
from requorum.run.support.manual_commands import ctl
from requorum.run.support.step_type import StepType
from requorum.shellwords import Line, line, operands


@dataclass(frozen=True, slots=True, kw_only=True)
class Added:
    """Its id, in hexadecimal."""

    id: str


def by_hand(plan: Plan, _: None) -> tuple[Line, ...]:
    new = plan.replaced
    flags = ("--learner", f"--peer-urls={','.join(new.config.peer_urls)}")
    return (line(*ctl((plan.speaker,)), "member", "add", *flags, *operands(new.name)),)


def do(context: Context, _: None) -> Added:
    """Add the new member as a learner; one that an earlier try added stays."""
    new = context.plan.replaced
    peer = member_api.new_member(context)
    if peer is None:
        urls = ",".join(new.config.peer_urls)
        member_api.change(context, "member", "add", "--learner", f"--peer-urls={urls}", *operands(new.config.name))
        peer = member_api.new_member(context)
    if peer is None:
        raise RequorumError(f"{new.name} was added, but no member lists it")
    return Added(id=f"{peer.id:x}")


def undo(context: Context, _: None) -> None:
    """Remove the member that was added, also where its promotion took effect after all: the others were a healthy cluster
    without it. A member that a later recovery or replacement put at the same URL stays."""
    listed = member_api.ctl(context, member_api.keeping(context), "member", "list")
    if int(listed["header"]["cluster_id"]) != context.plan.cluster_id:
        return
    peer, added = member_api.new_member(context), STEP.of(context.journal)
    if peer is not None and (added is None or added.id == f"{peer.id:x}"):
        member_api.change(context, "member", "remove", f"{peer.id:x}")


STEP = StepType(
    kind="add learner",
    does="adds the new member as a learner: it does not vote yet",
    by_hand=by_hand,
    do=do,
    result=Added,
    undo=undo,
    undoing="remove the learner",
)
