"""The plan that is in force once the fenced disks were read again: what the last look decided, put into the plan. Pure.

Everything that a run says and does from there on (loss, proof, bump, warnings, who is started, the exit code) is taken from
the last look, never from the survey that the plan was made from: an etcd that crashed in between, or a disk that fails, has
changed what is true. The journal keeps the decision, so that a run which is taken up again goes by it too.
"""

from dataclasses import dataclass, replace

from requorum.procedures import recover
from requorum.procedures.model import MemberRole, Phase, Plan, PlanKind
from requorum.reasons import Reason, merged, reasons_of, with_warnings
from requorum.verdict.model import Finding, RolledBackWrites, Source
from requorum.warning_codes import WarningCode

_NOT_SEEN_AGAIN: tuple[WarningCode, ...] = ("control-plane-not-stopped", "unspecified")
"""Warnings that stay in force although the last look does not repeat them. One without a code may be about anything."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Role:
    """What becomes of a member, and why. ``rejoins`` as in the plan."""

    member: str
    role: MemberRole
    why: str
    rejoins: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Decision:
    """What the last look decided. ``weaker`` is what of it is less than the operator had agreed to before."""

    kind: PlanKind
    summary: str
    proof: tuple[str, ...]
    source: Source | None
    source_on: str
    token: str
    bump: int
    least_revision: int
    loss_at_most: int
    unproven: str
    first: tuple[str, ...]
    roles: tuple[Role, ...]
    warnings: tuple[str, ...]
    warning_reasons: tuple[Reason, ...] = ()
    dangers: tuple[str, ...]
    danger_findings: tuple[Finding, ...] = ()
    named: bool
    weaker: tuple[str, ...] = ()
    witnesses: tuple[str, ...] = ()
    rolled_back_writes: tuple[RolledBackWrites, ...] = ()
    spares: tuple[str, ...] = ()
    highest: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class LastLook:
    """What the last look came to. ``decision`` is None in a run of a version that wrote down source and revision alone."""

    verdict: str = ""
    summary: str = ""
    source: Source | None = None
    least_revision: int
    decision: Decision | None = None


def decision(agreed: Plan, now: Plan, weaker: tuple[str, ...] = (), witnesses: tuple[str, ...] = ()) -> Decision:
    """What a plan that was made just now decides for the run of the one that was agreed to.

    ``witnesses`` are the members whose dbs must hold what the source holds. What could not be stopped is known from before
    only: the last look is at the members alone.
    """
    kept = [reason for reason in reasons_of(agreed) if reason.code in _NOT_SEEN_AGAIN]
    left_out = [member for member in agreed.members if member.role == "left out"]
    decided = Decision(
        kind=now.kind,
        summary=now.summary,
        proof=now.proof,
        source=now.source,
        source_on=now.source_on,
        token=now.token,
        bump=now.bump,
        least_revision=now.least_revision,
        loss_at_most=now.loss_at_most,
        rolled_back_writes=now.rolled_back_writes,
        unproven=now.unproven,
        first=now.first,
        spares=now.spares,
        highest=now.highest,
        roles=tuple(
            Role(member=member.name, role=member.role, why=member.why, rejoins=member.rejoins)
            for member in (*now.members, *left_out)
        ),
        warnings=(),
        dangers=now.dangers or (),
        danger_findings=now.danger_findings,
        named=now.named,
        weaker=weaker,
        witnesses=witnesses,
    )
    return with_warnings(decided, merged(kept, reasons_of(now)))


def in_force(agreed: Plan, seen: LastLook) -> Plan:
    """The plan that was agreed to, as the last look leaves it: the steps up to that look stay what they were."""
    if seen.decision is None:
        return replace(agreed, source=seen.source or agreed.source, least_revision=seen.least_revision)
    return decided_on(agreed, seen.decision)


def decided_on(agreed: Plan, decided: Decision) -> Plan:
    """The same, by a decision."""
    roles = {role.member: role for role in decided.roles}
    members = tuple(
        replace(member, role=roles[member.name].role, why=roles[member.name].why, rejoins=roles[member.name].rejoins)
        if member.name in roles
        else member
        for member in agreed.members
    )
    plan = replace(
        agreed,
        kind=decided.kind,
        summary=decided.summary,
        proof=decided.proof,
        members=members,
        source=decided.source,
        source_on=decided.source_on,
        token=decided.token,
        bump=decided.bump,
        least_revision=decided.least_revision,
        loss_at_most=decided.loss_at_most,
        rolled_back_writes=decided.rolled_back_writes,
        unproven=decided.unproven,
        first=decided.first,
        spares=decided.spares,
        highest=decided.highest,
        dangers=decided.dangers,
        danger_findings=decided.danger_findings,
        named=decided.named,
    )
    plan = with_warnings(plan, reasons_of(decided))
    return replace(plan, phases=_phases(agreed, plan))


def _phases(agreed: Plan, plan: Plan) -> tuple[Phase, ...]:
    """The same steps where the same members do the same; else those that are new behind the last look."""
    if _outline(agreed) == _outline(plan):
        return agreed.phases
    outline = recover.START if plan.kind == "start as is" else recover.REBUILD
    if not any(phase.steps[0].kind == "pin images" for phase in agreed.phases):
        # A plan of a version that did not pin: its journal knows the steps by their numbers.
        outline = [phase for phase in outline if phase[2] is not recover.with_images]
    made = recover.with_phases(plan, outline)
    return (*agreed.phases[: _last_look(agreed)], *made.phases[_last_look(made) :])


def _outline(plan: Plan) -> tuple[object, ...]:
    """What the steps of a plan depend on."""
    return (
        plan.kind,
        plan.first,
        plan.source_on,
        tuple((member.name, member.role, member.rejoins) for member in plan.members),
    )


def _last_look(plan: Plan) -> int:
    """How many phases there are up to the one in which every disk is read again, that one included."""
    return next(
        (number for number, phase in enumerate(plan.phases, 1) if phase.steps[0].kind == "look again"), len(plan.phases)
    )


def without_programs(agreed: Plan, plan: Plan) -> tuple[str, ...]:
    """Members that are started now, and whose hosts were brought no programs, because they were not to be started."""
    brought = {member.name for member in recover.bring(agreed)}
    return tuple(member.name for member in recover.bring(plan) if member.name not in brought)
