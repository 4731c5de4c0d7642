"""Apply a configuration that the operator corrected during a run to the run's plan, or find why it does not fit."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace

from requorum.plans.model import Plan, PlanMember, StepKind
from requorum.survey.evidence.model import Deployment, MemberConfig


@dataclass(frozen=True, slots=True, kw_only=True)
class Correction:
    """A member's configuration and deployment, as a resumed run found them."""

    config: MemberConfig
    deployment: Deployment


def apply_corrections(plan: Plan, corrections: Mapping[str, Correction]) -> Plan:
    """Return the plan with the corrections, which are keyed by member name."""
    members = (_corrected(it, corrections[it.name]) if it.name in corrections else it for it in plan.members)
    return replace(plan, members=tuple(members))


def _corrected(member: PlanMember, correction: Correction) -> PlanMember:
    planned = member.config
    # A host's journal must not redirect the run to other data.
    if _identity(correction.config) != _identity(planned) or correction.deployment.kind != member.deployment.kind:
        return member
    # The run itself rewrites these, and the plan describes them as they were before.
    config = replace(
        correction.config, initial_cluster=planned.initial_cluster, token=planned.token, state=planned.state
    )
    moved = member.moved or has_new_peer_urls(planned, config)
    return replace(member, config=config, deployment=correction.deployment, moved=moved)


def _identity(config: MemberConfig) -> dict[str, str]:
    return {"name": config.name, "data-dir": config.data_dir, "wal-dir": config.wal_dir}


def has_new_peer_urls(planned: MemberConfig, current: MemberConfig) -> bool:
    """Return whether two configurations advertise different peer URLs."""
    return set(planned.peer_urls) != set(current.peer_urls)


def changed_identity(planned: MemberConfig, current: MemberConfig) -> tuple[str, str, str] | None:
    """Return the first setting that selects the member's data and has changed, with its old and new values."""
    before, after = _identity(planned), _identity(current)
    return next(((name, before[name], after[name]) for name in before if before[name] != after[name]), None)


def find_conflicts(
    plan: Plan, configs: Mapping[str, MemberConfig], begun: Collection[StepKind], *, verified: bool
) -> list[str]:
    """Describe each change in the members' current ``configs`` with which the run cannot continue.

    ``begun`` has the kinds of the steps that were started. Once the cluster is ``verified``, its members have found each
    other, so a new peer URL only has to be entered in the member list.
    """
    conflicts = []
    members = [member for member in plan.members if member.name in configs]
    moved = {member.name for member in members if has_new_peer_urls(member.config, configs[member.name])}
    for member in members:
        planned, current = member.config, configs[member.name]
        if change := changed_identity(planned, current):
            conflicts.append(f"{member.name}: {change[0]} was changed from {change[1]} to {change[2]}")
        elif member.name in moved and (why := _why_peer_url_is_fixed(plan, member, moved, begun, verified=verified)):
            old, new = ",".join(planned.peer_urls), ",".join(current.peer_urls)
            conflicts.append(f"{member.name}: initial-advertise-peer-urls was changed from {old} to {new}, but {why}")
        known = {(hazard.kind, hazard.setting) for hazard in planned.hazards}
        conflicts += [
            f"{member.name}: {hazard.setting} was added in {hazard.where}: {hazard.effect}"
            for hazard in current.hazards
            if hazard.refuses and not hazard.flag and (hazard.kind, hazard.setting) not in known
        ]
    return conflicts


def _why_peer_url_is_fixed(
    plan: Plan, member: PlanMember, moved: Collection[str], begun: Collection[StepKind], *, verified: bool
) -> str:
    if member.rejoins:
        return "the run has begun to add the member with the old URL" if "join anew" in begun else ""
    if verified or (len(plan.started) == 1 and plan.kind != "replace member"):  # no peer dials a lone member
        return ""
    if plan.kind == "replace member":
        return "the run adds the member with the old URL" if member.role == "replace" else ""
    if plan.kind == "rebuild":
        return "the restored data already has the old URL" if "restore beside" in begun else ""
    # A member that has moved can still dial one that has not. Until a member is unfenced, the re-survey decides.
    is_cut_off = "configure" in begun and set(plan.first) <= set(moved)
    return "the members know each other only by their old URLs" if is_cut_off else ""
