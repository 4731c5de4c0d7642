"""Decide whether a run can continue without a lost host, and adjust its plan.

As with ``--powered-off``, the remaining members must form a majority that includes the most up-to-date WAL. A skipped
member stays in the cluster's member list and is replaced later.
"""

from collections.abc import Collection, Mapping
from dataclasses import replace

from requorum.base.messages.reasons import Reason, merged, reasons_of, with_warnings
from requorum.base.shell import shellwords
from requorum.base.shell.shellwords import operand
from requorum.plans.model import Plan, PlanMember, Step


def skip_hosts(plan: Plan, hosts: Mapping[str, str]) -> Plan:
    """Return the plan with the members on ``hosts`` marked as skipped. ``hosts`` maps each host to why it is skipped."""
    skipped = [member for member in plan.members if member.host in hosts and member.role != "leave fenced"]
    members = tuple(
        replace(member, role="left out", why=hosts[member.host]) if member in skipped else member
        for member in plan.members
    )
    warnings = [_skip_warning(member) for member in skipped]
    if plan.switches:
        warnings = [
            Reason(code="host-not-stopped", subject=host, text=f"{host} was skipped, so its services were not stopped")
            for host in hosts
        ]
    return with_warnings(replace(_with_spares(plan, hosts), members=members), merged(reasons_of(plan), warnings))


def _choose_substitutes(plan: Plan, hosts: Collection[str]) -> dict[str, str]:
    """Map each skipped member of the initial quorum (``plan.first``) to another member that can start in its place.

    The result is empty if ``plan.spares`` has too few members, or if the new quorum would lack the most up-to-date WAL.
    """
    skipped = {member.name for member in plan.members if member.host in hosts or member.role == "left out"}
    lost = [name for name in plan.first if name in skipped]
    spares = [name for name in plan.spares if name not in skipped][: len(lost)]
    if len(spares) < len(lost) or ({*plan.first, *spares} - skipped).isdisjoint(plan.highest):
        return {}
    return dict(zip(lost, spares, strict=True))


def _with_spares(plan: Plan, hosts: Collection[str]) -> Plan:
    """Return a plan in which a spare member takes the place of each skipped member in the initial quorum.

    The two members swap places in the start order. Step IDs are kept, so the journal stays valid.
    """
    substitutes = _choose_substitutes(plan, hosts)
    if not substitutes:
        return plan
    partner = substitutes | {spare: lost for lost, spare in substitutes.items()}
    steps = {(step.kind, step.member): step for phase in plan.phases for step in phase.steps}

    def swapped(step: Step) -> Step:
        moves = step.kind in ("configure", "start") and step.member in partner
        return steps[step.kind, partner[step.member]] if moves else step

    return replace(
        plan,
        first=tuple(substitutes.get(name, name) for name in plan.first),
        spares=tuple(name for name in plan.spares if name not in partner),
        phases=tuple(replace(phase, steps=tuple(map(swapped, phase.steps))) for phase in plan.phases),
    )


def _skip_warning(member: PlanMember) -> Reason:
    if member.role == "replace":
        return Reason(
            code="member-left-out",
            subject=member.name,
            text=f"{member.name} was skipped but is already a voting member, and will serve once {member.host} "
            "is back; if that host is permanently lost, run "
            f"`{shellwords.requorum('member', 'replace', member.name, '--with', 'HOST')}` to use another "
            "host",
        )
    return Reason(
        code="member-left-out",
        subject=member.name,
        text=f"{member.name} was skipped; it is still a member, but is not running. When {member.host} is back "
        f"or has been replaced, run `requorum member replace {operand(member.name)}`. If the member "
        "rejoins on its own, run `requorum fence --lift` instead",
    )


def skip_blocker(plan: Plan, hosts: Collection[str], *, moved: bool, established: bool) -> str:
    """Return why the run cannot continue without ``hosts``, or an empty string if it can.

    - ``moved``: whether the run has moved data or started a member, and so can no longer re-survey the disks.
    - ``established``: whether the first members to start have elected a leader. For a member replacement, it means
      that the new member has been promoted to voter.
    """
    participants = [
        member for member in plan.members if member.role != "leave fenced" and (established or member.role != "replace")
    ]
    remaining = [member for member in participants if member.host not in hosts and member.role != "left out"]
    names = ", ".join(member.name for member in participants if member not in remaining)
    total = len(participants) + len(_already_down(plan))
    if len(remaining) * 2 <= total and not (plan.switches and remaining):
        return f"without {names}, only {len(remaining)} of {total} members remain, which is not a majority"
    if plan.adds_member and not established and plan.replaced.host in hosts:
        return f"{plan.replaced.name} is the member being replaced"
    lost_first = [member.name for member in participants if member.name in plan.first and member not in remaining]
    if plan.kind == "start as is" and moved and lost_first and not established and not _choose_substitutes(plan, hosts):
        return (
            f"the most up-to-date WAL may be on {', '.join(lost_first)}, and the other members have not joined the "
            "cluster yet"
        )
    return ""


def _already_down(plan: Plan) -> set[str]:
    """Return the other cluster members that were already down when the replacement was planned."""
    listed = {name for name, _, url in (part.partition("=") for part in plan.joins.split(",")) if url}
    return listed - {member.config.name for member in plan.members}
