"""Add the new member as a non-voting learner."""

from dataclasses import dataclass

from requorum.base.errors import RequorumError
from requorum.base.shell.shellwords import Line, line, operands
from requorum.plans.model import Plan
from requorum.runs.support import member_api
from requorum.runs.support.context import Context
from requorum.runs.support.manual_commands import etcdctl_argv
from requorum.runs.support.step_type import StepType


@dataclass(frozen=True, slots=True, kw_only=True)
class Added:
    """The member ID of the new learner, in hexadecimal."""

    id: str


def runbook_lines(plan: Plan, _: None) -> tuple[Line, ...]:
    new_member = plan.replaced
    flags = ("--learner", f"--peer-urls={','.join(new_member.config.peer_urls)}")
    return (line(*etcdctl_argv((plan.speaker,)), "member", "add", *flags, *operands(new_member.name)),)


def do(context: Context, _: None) -> Added:
    """Add the new member as a learner, unless an earlier attempt already added it."""
    new_member = context.plan.replaced
    peer = member_api.find_new_member(context)
    if peer is None:
        urls = ",".join(new_member.config.peer_urls)
        member_api.change_membership(
            context, "member", "add", "--learner", f"--peer-urls={urls}", *operands(new_member.config.name)
        )
        peer = member_api.find_new_member(context)
    if peer is None:
        raise RequorumError(f"{new_member.name} was added, but does not appear in the member list")
    return Added(id=f"{peer.id:x}")


def undo(context: Context, _: None) -> None:
    """Remove the member that this run added, even if it became a voter after the rollback started.

    This is safe because the cluster was healthy without that member. A member that another run has since added at the
    same peer URL is not removed.
    """
    response = member_api.run_etcdctl(context, member_api.kept_members(context), "member", "list")
    if int(response["header"]["cluster_id"]) != context.plan.cluster_id:
        return
    peer, added = member_api.find_new_member(context), STEP.result_in(context.journal)
    if peer is not None and (added is None or added.id == f"{peer.id:x}"):
        member_api.change_membership(context, "member", "remove", f"{peer.id:x}")


STEP = StepType(
    kind="add learner",
    description="adds the new member as a non-voting learner",
    runbook_lines=runbook_lines,
    do=do,
    result=Added,
    undo=undo,
    undo_title="remove the learner",
)
