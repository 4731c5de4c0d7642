"""Re-add a member that has damaged data, once the other members are verified and serving.

This is ``requorum member replace`` as a step of the recovery, so rolling back the recovery undoes it too. If the member
cannot rejoin, for example because its disk is broken, the recovery reports the error and continues.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from requorum.base.errors import RequorumError
from requorum.base.messages.reasons import add_warnings
from requorum.base.shell.shellwords import Line
from requorum.plans.model import Plan, PlanMember
from requorum.runs.steps.common import configure, copy_binaries, preflight, set_aside, start, start_services
from requorum.runs.steps.replace import add_learner, promote, remove_member
from requorum.runs.support import member_api, nospace
from requorum.runs.support.context import Context
from requorum.runs.support.step_type import StepType
from requorum.runs.verify import prove
from requorum.runs.verify.prove import Proof


@dataclass(frozen=True, slots=True, kw_only=True)
class Rejoined:
    """The result of re-adding a member.

    - ``failed``: why the member did not rejoin, or empty on success.
    - ``proof``: the result of comparing the serving members afterward.
    - ``not_ready``: a message for each control plane component on the member's host that is not ready.
    """

    failed: str = ""
    proof: Proof | None = None
    not_ready: tuple[str, ...] = ()


def runbook_lines(plan: Plan, member: PlanMember) -> tuple[Line, ...]:
    replacement = _replacement_plan(plan, member)
    new_member = replacement.replaced
    return (
        *remove_member.runbook_lines(replacement, None),
        *set_aside.runbook_lines(replacement, new_member),
        *add_learner.runbook_lines(replacement, None),
        *configure.runbook_lines(replacement, new_member),
        *start.runbook_lines(replacement, new_member),
        *promote.runbook_lines(replacement, None),
    )


def do(context: Context, member: PlanMember) -> Rejoined:
    """Remove the member, set its data aside, re-add it as a learner with no data, and promote it once caught up."""
    replacement, failed, proof = _replacement_context(context, member), "", None
    try:
        _join(replacement)
    except (RequorumError, OSError) as err:
        failed = str(err)
    serving = [other for other in replacement.plan.started if not failed or other.name != member.name]
    try:
        order = [other.name for other in context.plan.members]
        proof = _verify(
            replacement,
            sorted([*serving, *_already_rejoined(context, member)], key=lambda other: order.index(other.name)),
        )
    except RequorumError as err:
        failed = failed or str(err)
    hosts = [host for host in context.plan.hosts if host.name == member.host and not failed]
    not_ready = [reason for host in hosts for reason in start_services.wait_until_ready(context.host(member), host)]
    return Rejoined(failed=failed, proof=proof, not_ready=tuple(not_ready))


def _already_rejoined(context: Context, member: PlanMember) -> list[PlanMember]:
    return [
        other
        for other in context.plan.members
        if other.rejoins and other.name != member.name
        if (joined := STEP.result_in(context.journal, other.name)) is not None and not joined.failed
    ]


def _join(context: Context) -> None:
    new_member = context.plan.replaced
    if new_member.bring_tools:
        copy_binaries.do(context, new_member)
    if member_api.find_new_member(context) is None:
        preflight.do(context, new_member)
        remove_member.do(context, None)
        set_aside.do(context, new_member)
        add_learner.do(context, None)
    configure.do(_with_current_members(context), new_member)
    start.do(context, new_member)
    promote.do(context, None)


def _verify(context: Context, members: Sequence[PlanMember]) -> Proof:
    """Verify the members, and clear any NOSPACE alarm.

    A new member can trigger the alarm if its db exceeds the quota while it catches up.
    """
    clients = [context.client_of(member) for member in members]
    proof = prove.verify_cluster(clients, 0, context.down_reason, quiet=False)
    if quota_warnings := nospace.clear_alarm(context, clients, proof):
        proof = prove.compare(clients)
        proof = add_warnings(proof, *quota_warnings)
    return proof


def undo(context: Context, member: PlanMember) -> None:
    """Stop the member, set its new data aside, and restore its old data.

    The membership change needs no undo, because the other members roll back to copies of their data from before the
    change.
    """
    replacement = _replacement_context(context, member)
    configure.undo(replacement, replacement.plan.replaced)
    set_aside.undo(replacement, replacement.plan.replaced)


def _replacement_context(context: Context, member: PlanMember) -> Context:
    """Return a context in which the member replacement steps act on ``member``.

    Callers must not write to the returned context's journal.
    """
    return replace(context, journal=replace(context.journal, plan=_replacement_plan(context.plan, member)))


def _replacement_plan(plan: Plan, member: PlanMember) -> Plan:
    """Return a plan that replaces ``member``, keeps the serving members, and omits any other damaged members."""
    members = [replace(other, role="keep") for other in plan.started]
    initial_cluster = ",".join(
        f"{other.config.name}={url}" for other in (*plan.started, member) for url in other.config.peer_urls
    )
    new_member = replace(member, role="replace")
    return replace(
        plan, kind="replace member", members=(*members, new_member), replaces=member.rejoins, joins=initial_cluster
    )


def _with_current_members(context: Context) -> Context:
    """Return the context with ``initial-cluster`` set to the current member list, as etcd requires for a join."""
    config = context.plan.replaced.config
    others = [peer for peer in member_api.list_members(context) if not set(peer.peer_urls) & set(config.peer_urls)]
    initial_cluster = [f"{peer.name or f'{peer.id:x}'}={url}" for peer in others for url in peer.peer_urls]
    initial_cluster += [f"{config.name}={url}" for url in config.peer_urls]
    return replace(
        context, journal=replace(context.journal, plan=replace(context.plan, joins=",".join(initial_cluster)))
    )


STEP = StepType(
    kind="join anew",
    description="removes a member whose data is damaged, sets that data aside, and re-adds the member so that "
    "it syncs from the others",
    runbook_lines=runbook_lines,
    do=do,
    result=Rejoined,
    undo=undo,
    undo_title="restore the damaged member's old data",
    moves_data=True,
    sequential=True,
)
