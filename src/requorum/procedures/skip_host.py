"""A run that goes on although a host is gone for good: the rest of its plan, and whether that is enough. Pure.

The rule is that of ``--powered-off``: what is left must be a majority, and among it the highest log. A member that is left out
stays a member of its cluster, and is replaced later.
"""

from collections.abc import Collection, Mapping
from dataclasses import replace

from requorum import shellwords
from requorum.procedures.model import Plan, PlanMember, Step
from requorum.reasons import Reason, merged, reasons_of, with_warnings
from requorum.shellwords import operand


def without(plan: Plan, hosts: Mapping[str, str]) -> Plan:
    """The plan without what was to be done on some hosts; each with why it is left out."""
    gone = [member for member in plan.members if member.host in hosts and member.role != "leave fenced"]
    members = tuple(
        replace(member, role="left out", why=hosts[member.host]) if member in gone else member
        for member in plan.members
    )
    warnings = [_warning(member) for member in gone]
    if plan.switches:
        warnings = [
            Reason(code="host-not-stopped", subject=host, text=f"{host} was left out: what runs there was not stopped")
            for host in hosts
        ]
    return with_warnings(
        replace(
            _with_spares(plan, hosts),
            members=members,
        ),
        merged(reasons_of(plan), warnings),
    )


def _stand_ins(plan: Plan, hosts: Collection[str]) -> dict[str, str]:
    """Return a spare for each of the first members that is lost; none unless that makes a bare majority with the highest log."""
    gone = {member.name for member in plan.members if member.host in hosts or member.role == "left out"}
    lost = [name for name in plan.first if name in gone]
    spares = [name for name in plan.spares if name not in gone][: len(lost)]
    if len(spares) < len(lost) or ({*plan.first, *spares} - gone).isdisjoint(plan.highest):
        return {}
    return dict(zip(lost, spares, strict=True))


def _with_spares(plan: Plan, hosts: Collection[str]) -> Plan:
    """Let spares start in the place of lost first members. Their steps swap phases and keep their ids, so the journal fits."""
    stand_ins = _stand_ins(plan, hosts)
    if not stand_ins:
        return plan
    partner = stand_ins | {spare: lost for lost, spare in stand_ins.items()}
    steps = {(step.kind, step.member): step for phase in plan.phases for step in phase.steps}

    def swapped(step: Step) -> Step:
        moves = step.kind in ("configure", "start") and step.member in partner
        return steps[step.kind, partner[step.member]] if moves else step

    return replace(
        plan,
        first=tuple(stand_ins.get(name, name) for name in plan.first),
        spares=tuple(name for name in plan.spares if name not in partner),
        phases=tuple(replace(phase, steps=tuple(map(swapped, phase.steps))) for phase in plan.phases),
    )


def _warning(member: PlanMember) -> Reason:
    if member.role == "replace":
        return Reason(
            code="member-left-out",
            subject=member.name,
            text=f"{member.name} was left out, and votes already: it serves once {member.host} is back; if that never "
            f"comes back: {shellwords.requorum('member', 'replace', member.name, '--with', 'HOST')}, another host",
        )
    return Reason(
        code="member-left-out",
        subject=member.name,
        text=f"{member.name} was left out, and is a member that does not run: when {member.host} is back, or another host "
        f"takes its place: requorum member replace {operand(member.name)}; if it rejoins by itself: requorum fence --lift",
    )


def refusal(plan: Plan, hosts: Collection[str], *, moved: bool, led: bool) -> str:
    """Why a run cannot go on without some hosts; empty where it can.

    ``moved``: data was moved, or a member started; before that every disk that is left is read again, and decides. ``led``: the
    members that were started first have had a leader; of a replacement, that the new member votes.
    """
    run = [member for member in plan.members if member.role != "leave fenced" and (led or member.role != "replace")]
    left = [member for member in run if member.host not in hosts and member.role != "left out"]
    names = ", ".join(member.name for member in run if member not in left)
    every = len(run) + len(_down_before(plan))
    if len(left) * 2 <= every and not (plan.switches and left):
        return f"without {names} only {len(left)} of {every} members are left, which is no majority"
    if plan.adds_member and not led and plan.replaced.host in hosts:
        return f"{plan.replaced.name} is the member that is replaced"
    first = [member.name for member in run if member.name in plan.first and member not in left]
    if plan.kind == "start as is" and moved and first and not led and not _stand_ins(plan, hosts):
        return f"{', '.join(first)} may hold the highest log, and the others have not joined yet"
    return ""


def _down_before(plan: Plan) -> set[str]:
    """The members of a cluster that lives which did not run when one of them was to be replaced."""
    listed = {name for name, _, url in (part.partition("=") for part in plan.joins.split(",")) if url}
    return listed - {member.config.name for member in plan.members}
