"""Update the approved plan with the result of the re-survey that follows fencing.

An etcd crash or a failing disk can invalidate the first survey. The run therefore takes the predicted data loss,
revision bump, warnings, member roles and exit code from the re-survey. The updates are stored in the journal, so that a
resumed run uses them too.
"""

from dataclasses import dataclass, replace

from requorum.base.messages.reasons import HasWarnings, Reason, merged, reasons_of, with_warnings
from requorum.base.messages.warning_codes import WarningCode
from requorum.plans import outlines
from requorum.plans.losses import LeasedKeys, LostWrites
from requorum.plans.model import MemberRole, Phase, Plan, PlanKind, Restore, stages_early
from requorum.verdict.model import Finding, Origin, RolledBackWrites, Source

_CARRIED_OVER: tuple[WarningCode, ...] = (
    "control-plane-not-stopped",
    "store-not-read",
    "backup-skipped",
    "objects-unsigned",
    "wal-archive-gap",
    "backup-incomplete",
    "backup-encryption-differs",
    "backup-other-cluster",
    "latest-uncertain",
    "key-file-unusable",
    "key-access-restricted",
    "key-world-readable",
    "keys-differ",
    "keys-not-compared",
    "kubeconfigs-outdated",
    "restart-loop",
    "repair-incomplete",
    "unspecified",
)
"""The codes of warnings that are carried over from the original plan.

The hosts are surveyed again after fencing, but that survey cannot recheck these warnings. For example, it does not
visit control-plane hosts.
"""


@dataclass(frozen=True, slots=True, kw_only=True)
class Role:
    """The role that the re-survey assigns to a member. See ``PlanMember`` for the meaning of the fields."""

    member: str
    role: MemberRole
    why: str
    rejoins: int = 0


@dataclass(frozen=True, slots=True, kw_only=True)
class Decision(HasWarnings):
    """The new values of the plan fields that the re-survey can change.

    - ``weaker``: a description of each way in which the updated plan is worse than the approved plan.
    - ``witnesses``: the members whose dbs the rebuilt snapshot is checked against.
    """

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
    since: Origin | None = None
    spares: tuple[str, ...] = ()
    highest: tuple[str, ...] = ()
    restore: Restore | None = None
    lost_writes: LostWrites | None = None
    leased_keys: LeasedKeys | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class ResurveyResult:
    """The journaled result of the re-survey.

    ``decision`` is None in journals of older releases, which recorded only the source and the revision.
    """

    verdict: str = ""
    summary: str = ""
    source: Source | None = None
    least_revision: int
    decision: Decision | None = None


def make_decision(
    approved: Plan, current: Plan, weaker: tuple[str, ...] = (), witnesses: tuple[str, ...] = ()
) -> Decision:
    """Return the updates that bring the ``approved`` plan in line with ``current``, the plan from the re-survey.

    See :class:`Decision` for ``weaker`` and ``witnesses``.
    """
    carried_over = [reason for reason in reasons_of(approved) if reason.code in _CARRIED_OVER]
    left_out = [member for member in approved.members if member.role == "left out"]
    decided = Decision(
        kind=current.kind,
        summary=current.summary,
        proof=current.proof,
        source=current.source,
        source_on=current.source_on,
        token=current.token,
        bump=current.bump,
        least_revision=current.least_revision,
        loss_at_most=current.loss_at_most,
        rolled_back_writes=current.rolled_back_writes,
        since=current.since,
        unproven=current.unproven,
        first=current.first,
        spares=current.spares,
        highest=current.highest,
        roles=tuple(
            Role(member=member.name, role=member.role, why=member.why, rejoins=member.rejoins)
            for member in (*current.members, *left_out)
        ),
        warnings=(),
        dangers=current.dangers or (),
        danger_findings=current.danger_findings,
        named=current.named,
        restore=current.restore,
        lost_writes=current.lost_writes,
        leased_keys=current.leased_keys,
        weaker=weaker,
        witnesses=witnesses,
    )
    return with_warnings(decided, merged(carried_over, reasons_of(current)))


def apply_resurvey(approved: Plan, resurvey: ResurveyResult) -> Plan:
    """Return the approved plan, updated with the re-survey's result. Phases up to the re-survey are unchanged."""
    if resurvey.decision is None:
        return replace(approved, source=resurvey.source or approved.source, least_revision=resurvey.least_revision)
    return apply_decision(approved, resurvey.decision)


def apply_decision(approved: Plan, decided: Decision) -> Plan:
    """Return a copy of the approved plan, updated with the decision made after the re-survey.

    The update includes the recovery source, the member roles and the remaining phases.
    """
    roles = {role.member: role for role in decided.roles}
    members = tuple(
        replace(member, role=roles[member.name].role, why=roles[member.name].why, rejoins=roles[member.name].rejoins)
        if member.name in roles
        else member
        for member in approved.members
    )
    plan = replace(
        approved,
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
        since=decided.since,
        unproven=decided.unproven,
        first=decided.first,
        spares=decided.spares,
        highest=decided.highest,
        dangers=decided.dangers,
        danger_findings=decided.danger_findings,
        named=decided.named,
        restore=decided.restore,
        lost_writes=decided.lost_writes,
        leased_keys=decided.leased_keys,
    )
    plan = with_warnings(plan, reasons_of(decided))
    return replace(plan, phases=_updated_phases(approved, plan))


def _updated_phases(approved: Plan, plan: Plan) -> tuple[Phase, ...]:
    """Return the phases for ``plan``, which is an updated version of ``approved``.

    The approved phases are kept up to and including the re-survey. Later phases are regenerated if the update affects
    their steps.
    """
    if stages_early(approved):  # the staged data has fixed the source and the members
        return approved.phases
    if _step_inputs(approved) == _step_inputs(plan):
        return approved.phases
    outline = outlines.START if plan.kind == "start as is" else outlines.REBUILD
    if not any(phase.steps[0].kind == "pin images" for phase in approved.phases):
        # Older releases did not pin images. Step IDs in the journal contain the phase number, which must not shift.
        outline = [phase for phase in outline if phase[2] is not outlines.hosts_with_images]
    regenerated = outlines.with_phases(plan, outline)
    return (*approved.phases[: _resurvey_position(approved)], *regenerated.phases[_resurvey_position(regenerated) :])


def _step_inputs(plan: Plan) -> tuple[object, ...]:
    """Return the plan fields that determine its steps."""
    return (
        plan.kind,
        plan.first,
        plan.source_on,
        tuple((member.name, member.role, member.rejoins) for member in plan.members),
    )


def _resurvey_position(plan: Plan) -> int:
    """Return the 1-based position of the phase that surveys the disks again, or the phase count if there is none."""
    return next(
        (number for number, phase in enumerate(plan.phases, 1) if phase.steps[0].kind == "look again"), len(plan.phases)
    )


def members_without_binaries(approved: Plan, plan: Plan) -> tuple[str, ...]:
    """Return the members that need etcd binaries copied to their hosts under ``plan`` but not under ``approved``."""
    supplied = {member.name for member in outlines.members_needing_binaries(approved)}
    return tuple(member.name for member in outlines.members_needing_binaries(plan) if member.name not in supplied)
