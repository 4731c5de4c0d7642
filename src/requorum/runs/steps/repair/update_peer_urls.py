"""Enter the new peer URLs in the member list, before the members whose addresses changed are started.

Such a member could join through its own connections alone, but the others could not send it a snapshot.
"""

from dataclasses import dataclass

from requorum.base.shell.shellwords import Line, line
from requorum.plans.model import Plan, PlanMember
from requorum.runs.support import member_api
from requorum.runs.support.context import Context
from requorum.runs.support.manual_commands import etcdctl_argv
from requorum.runs.support.step_type import StepType


@dataclass(frozen=True, slots=True, kw_only=True)
class UpdatedPeers:
    """The members whose peer URLs were changed."""

    members: tuple[str, ...] = ()


def _moved(plan: Plan) -> list[PlanMember]:
    hosts = {move.host for move in plan.repairs.moves}
    return [member for member in plan.members if member.host in hosts and member.member_id and member.role == "start"]


def _first(plan: Plan) -> list[PlanMember]:
    return [member for member in plan.started if member.name in plan.first]


def _update_args(member: PlanMember) -> tuple[str, ...]:
    return ("member", "update", f"{member.member_id:x}", f"--peer-urls={','.join(member.config.peer_urls)}")


def runbook_lines(plan: Plan, _: None) -> tuple[Line, ...]:
    return tuple(line(*etcdctl_argv(_first(plan)), *_update_args(member)) for member in _moved(plan))


def do(context: Context, _: None) -> UpdatedPeers:
    """Update each member that is still registered with an old address."""
    plan = context.plan
    registered = {peer.id: peer.peer_urls for peer in member_api.list_members(context, _first(plan))}
    stale = [
        it for it in _moved(plan) if {*registered.get(it.member_id, it.config.peer_urls)} != {*it.config.peer_urls}
    ]
    wanted = {url for member in stale for url in member.config.peer_urls}
    for port, member in enumerate(stale, 1):
        # etcd rejects a URL that another member has. After an exchange of addresses, each must give up its own first.
        if wanted & {*registered[member.member_id]} - {*member.config.peer_urls}:
            args = ("member", "update", f"{member.member_id:x}", f"--peer-urls=https://127.0.0.1:{port}")
            member_api.run_etcdctl(context, _first(plan), *args)
    for member in stale:
        member_api.run_etcdctl(context, _first(plan), *_update_args(member))
    return UpdatedPeers(members=tuple(member.name for member in stale))


STEP = StepType(
    kind="update peer urls",
    description="enters the new peer URLs of the members whose addresses changed in the member list",
    runbook_lines=runbook_lines,
    do=do,
    result=UpdatedPeers,
)
