"""After the others are proven and serve: give the cluster a member back whose disk is damaged.

It is what ``requorum member replace`` does, within the run: a rollback takes it back with everything else. The recovery does
not hang on it: where a disk or a host is broken for good, the member stays as it is, and the report says so.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from requorum.errors import RequorumError
from requorum.procedures.model import Plan, PlanMember
from requorum.proof import prove
from requorum.proof.prove import Proof
from requorum.reasons import add_warnings
from requorum.run.steps.common import configure, copy_binaries, preflight, set_aside, start, start_services
from requorum.run.steps.replace import add_learner, promote, remove_member
from requorum.run.support import member_api, nospace
from requorum.run.support.context import Context
from requorum.run.support.step_type import StepType
from requorum.shellwords import Line


@dataclass(frozen=True, slots=True, kw_only=True)
class JoinedAnew:
    """``proof`` compares it with all the others; ``failed`` says why it did not join, ``not_ready`` which API servers beside it
    do not serve."""

    failed: str = ""
    proof: Proof | None = None
    not_ready: tuple[str, ...] = ()


def by_hand(plan: Plan, member: PlanMember) -> tuple[Line, ...]:
    own = _replacement(plan, member)
    new = own.replaced
    return (
        *remove_member.by_hand(own, None),
        *set_aside.by_hand(own, new),
        *add_learner.by_hand(own, None),
        *configure.by_hand(own, new),
        *start.by_hand(own, new),
        *promote.by_hand(own, None),
    )


def do(context: Context, member: PlanMember) -> JoinedAnew:
    """Remove it, set its data aside, add it as a learner, start it empty, let it vote once it has caught up."""
    own, failed, proof = _of(context, member), "", None
    try:
        _join(own)
    except (RequorumError, OSError) as err:
        failed = str(err)
    serving = [other for other in own.plan.started if not failed or other.name != member.name]
    try:
        order = [other.name for other in context.plan.members]
        proof = _proven(
            own, sorted([*serving, *_joined_before(context, member)], key=lambda one: order.index(one.name))
        )
    except RequorumError as err:
        failed = failed or str(err)
    hosts = [host for host in context.plan.hosts if host.name == member.host and not failed]
    not_ready = [why for host in hosts for why in start_services.why_not_ready(context.host(member), host)]
    return JoinedAnew(failed=failed, proof=proof, not_ready=tuple(not_ready))


def _joined_before(context: Context, member: PlanMember) -> list[PlanMember]:
    """The other members that have joined anew in this run: they serve by now."""
    return [
        other
        for other in context.plan.members
        if other.rejoins and other.name != member.name
        if (joined := STEP.of(context.journal, other.name)) is not None and not joined.failed
    ]


def _join(context: Context) -> None:
    new = context.plan.replaced
    if new.bring_tools:
        copy_binaries.do(context, new)
    if member_api.new_member(context) is None:
        preflight.do(context, new)
        remove_member.do(context, None)
        set_aside.do(context, new)
        add_learner.do(context, None)
    configure.do(_listed(context), new)
    start.do(context, new)
    promote.do(context, None)


def _proven(context: Context, members: Sequence[PlanMember]) -> Proof:
    """Compare them. A new member may replay a history that was larger than its quota, and raise the alarm again (measured)."""
    asked = [context.asked_of(member) for member in members]
    proof = prove.prove(asked, 0, context.dead, quiet=False)
    if made := nospace.make(context, asked, proof):
        proof = prove.compare(asked)
        proof = add_warnings(proof, *made)
    return proof


def undo(context: Context, member: PlanMember) -> None:
    """Stop it, set aside what it has written, and put its old data back. The others' copies know nothing of its new id."""
    own = _of(context, member)
    configure.undo(own, own.plan.replaced)
    set_aside.undo(own, own.plan.replaced)


def _of(context: Context, member: PlanMember) -> Context:
    """The run as the replacement of this member: of the same journal, which it does not write to."""
    return replace(context, journal=replace(context.journal, plan=_replacement(context.plan, member)))


def _replacement(plan: Plan, member: PlanMember) -> Plan:
    """The members that serve run on, this one is replaced; the others that are damaged are not asked."""
    members = [replace(other, role="keep") for other in plan.started]
    joins = ",".join(
        f"{other.config.name}={url}" for other in (*plan.started, member) for url in other.config.peer_urls
    )
    new = replace(member, role="replace")
    return replace(plan, kind="replace member", members=(*members, new), replaces=member.rejoins, joins=joins)


def _listed(context: Context) -> Context:
    """The same with the members that the cluster lists now: etcd joins only with all of them in its initial cluster."""
    new = context.plan.replaced.config
    others = [peer for peer in member_api.listed(context) if not set(peer.peer_urls) & set(new.peer_urls)]
    joins = [f"{peer.name or f'{peer.id:x}'}={url}" for peer in others for url in peer.peer_urls]
    joins += [f"{new.name}={url}" for url in new.peer_urls]
    return replace(context, journal=replace(context.journal, plan=replace(context.plan, joins=",".join(joins))))


STEP = StepType(
    kind="join anew",
    does="gives the cluster a member back whose disk is damaged: removed, its data set aside, joined anew from the others",
    by_hand=by_hand,
    do=do,
    result=JoinedAnew,
    undo=undo,
    undoing="put the damaged member's old data back",
    moves_data=True,
    in_turn=True,
)
