"""An orderly startup: who may be started as it is, and the plan for that. Pure (adr 33)."""

from collections.abc import Collection, Iterator
from dataclasses import dataclass, replace
from typing import Literal

from requorum.evidence.model import BY_HAND, LogEvidence, MemberEvidence, Survey, Unknown, is_power_run
from requorum.procedures import ahead, gates, recover, shutdown
from requorum.procedures.model import Plan, PlanHost, PlanMember, Power
from requorum.reasons import Reason, with_warnings
from requorum.shellwords import operand
from requorum.verdict import model
from requorum.verdict.checks import settings, versions
from requorum.verdict.checks.members import certificate_faults
from requorum.verdict.cluster import shutdown_record
from requorum.verdict.cluster.identity import identities
from requorum.verdict.cluster.wal_checks import majority, runs_now
from requorum.verdict.explain.summary import duration
from requorum.verdict.model import Verdict
from requorum.verdict.recovery.start_as_is import why_not

CLOCK_SECONDS = 300.0
"""A clock that is further off is wrong, not merely unsynchronised: kubeadm and cfssl backdate certificates by as much."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Decision:
    """``way``: the members in ``start`` are started as they are; or that takes a recovery's precautions; or nothing is started.
    ``why`` says so in a sentence. Members that are ``left`` stay as they are, with the reason."""

    way: Literal["start", "recover", "refuse"]
    why: str
    start: tuple[str, ...] = ()
    left: tuple[tuple[str, str], ...] = ()


def decide(survey: Survey, verdict: Verdict, *, interrupted: bool, forced: bool) -> Decision:
    """``interrupted``: a shutdown or a startup has not come to its end, so it was no disaster that stopped the members.
    ``forced``: the operator says so, and the survey was stripped of its certificate."""
    certificate, living = shutdown_record.in_force(survey.members), gates.living(survey)
    changed = {
        one.name: why
        for one in survey.members
        if certificate and (why := shutdown_record.contradiction(one, certificate))
    }
    if verdict.kind in (model.HEALTHY, model.REPLACE_MEMBERS) and not changed.keys() & living:
        down = {
            one.name: changed.get(one.name) or _unfit(survey, one) for one in survey.members if one.name not in living
        }
        return Decision(
            way="start",
            why="etcd was serving already",
            start=tuple(name for name, why in down.items() if not why),
            left=tuple((name, why) for name, why in down.items() if why),
        )
    if certificate and changed:
        told = "; ".join(f"{name}: {why}" for name, why in changed.items())
        return Decision(way="refuse", why=f"not as the shutdown of {shutdown_record.when(certificate)} left it: {told}")
    if by_hand := [member.name for member in survey.members if _fenced(member).startswith(BY_HAND)]:
        return Decision(way="refuse", why=f"somebody has fenced {', '.join(by_hand)}: requorum fence --lift ends that")
    everybody = tuple(member.name for member in survey.members)
    plain = not living and not identities(survey).moved and not any(map(_fenced, survey.members))
    as_is = verdict.kind == model.START_AS_IS and verdict.start is not None and not verdict.refusal
    whole = as_is and verdict.start is not None and not verdict.start.left_behind
    if (
        plain
        and whole
        and certificate
        and all(shutdown_record.unchanged(member, certificate) for member in survey.members)
    ):
        which = f"the disks of {', '.join(everybody)} are" if verdict.unsurveyed else "every disk is"
        why = f"{which} as the shutdown of {shutdown_record.when(certificate)} left {'them' if verdict.unsurveyed else 'it'}"
        return Decision(way="start", why=why, start=everybody)
    if plain and whole and (interrupted or forced):
        return Decision(way="start", why="the disks can start as they are", start=everybody)
    lacking = (
        "the power-off certificate does not cover the disks as they are"
        if certificate
        else "no power-off certificate counts under --force"
        if forced
        else "there is no power-off certificate"
    )
    if as_is:
        return Decision(way="recover", why=f"{lacking}; the members can start as they are")
    if len(verdict.unsurveyed) >= len(survey.members):
        return Decision(
            way="refuse", why=f"too few members without {', '.join(verdict.unsurveyed)}: switch more hosts on first"
        )
    return Decision(way="refuse", why=f"{lacking}, and the verdict is '{verdict.kind}': {verdict.summary}")


def _fenced(member: MemberEvidence) -> str:
    """The fence that is not a startup's to lift."""
    by = "" if member.known_deployment is None else member.known_deployment.fenced_by
    return "" if is_power_run(by) else by


def _unfit(survey: Survey, member: MemberEvidence) -> str:
    """Why a member may not join a quorum that serves; empty where it may."""
    if not shutdown.understood(member):
        return "how it runs is not understood"
    if by := _fenced(member):
        return "it is fenced by hand" if by.startswith(BY_HAND) else f"it is fenced by run {by}"
    listed = {
        (one.status.cluster_id, peer.id, peer.name)
        for one in survey.members
        if one.status and one.status.leader
        for peer in one.status.members
    }
    log = member.log
    if listed and isinstance(log, LogEvidence) and (log.cluster_id, log.member_id, member.name) not in listed:
        return "the cluster does not know its disk under this name"
    # A startup without this member has closed the certificate; what its disk had then, it must still have.
    last = shutdown_record.newest(survey.members)
    then = last.disk(member.name) if last else None
    same = then is not None and isinstance(log, LogEvidence) and then.member_id == log.member_id
    return (
        ahead.why(survey, member)
        or why_not(member)
        or (shutdown_record.contradiction(member, last) if last and same else "")
    )


def coming_up(survey: Survey) -> bool:
    """Whether enough members are starting by themselves, as after a boot, that their disks had better be judged a
    little later."""
    kubelets = {
        host.name
        for host in survey.hosts
        if any(one.unit == "kubelet.service" and one.active in ("active", "activating") for one in host.services)
    }

    def starts(member: MemberEvidence) -> bool:
        by = member.deployment
        pod = not isinstance(by, Unknown) and "kubelet.service" in by.units and not by.fenced_by
        return runs_now(member) or (pod and member.host in kubelets and not why_not(member))

    starting = sum(map(starts, survey.members))
    return len(gates.living(survey)) < starting >= majority(len(survey.members))


def wrong_clocks(survey: Survey) -> dict[str, str]:
    """The hosts whose clocks cannot be right, and why."""
    wrong = {
        host.name: (
            f"its clock is {duration(abs(host.clock_ahead))} "
            f"{'ahead of' if host.clock_ahead > 0 else 'behind'} this machine's"
        )
        for host in survey.hosts
        if abs(host.clock_ahead) > CLOCK_SECONDS
    }
    certificate = shutdown_record.in_force(survey.members)
    for member in survey.members:
        then = certificate and certificate.disk(member.name)
        if then and member.clock and (back := then.clock - member.clock) > CLOCK_SECONDS:
            wrong[member.host] = f"its clock stands {duration(back)} before the shutdown"
    return wrong


def obstacles(survey: Survey, names: Collection[str]) -> Iterator[str]:
    """What would keep these members from serving, or do harm at their start, other than their disks."""
    members = [member for member in survey.members if member.name in names]
    for why, hint in (
        (settings.refusal(survey, members), versions.refusal(survey, members, as_is=True)) if members else ()
    ):
        if why:
            yield f"{why} ({hint})"
    if not any(map(shutdown.understood, survey.members)):
        yield "of no member is it understood how it runs: requorum check --ready says why"
    for member in members:
        if not shutdown.understood(member):
            yield f"how {member.name} runs is not understood"
        yield from (f"{member.host}: {text}" for level, text in certificate_faults(member) if level == "danger")
        if lost := [name for name in member.unresolved if name in settings.reached_at(survey)]:
            yield f"{member.host}: {', '.join(lost)} does not resolve there"


def startup_plan(
    survey: Survey, verdict: Verdict, decision: Decision, power: Power, *, run: str, tools: str, ran: Collection[str]
) -> Plan:
    """The plan for a decision to start. Nothing is done on the host of a member that is left: its kubelet might start it."""
    certificate, left = shutdown_record.in_force(survey.members), dict(decision.left)
    known = {member.name for member in survey.members if shutdown.understood(member)}
    roles = dict.fromkeys(known.intersection(gates.living(survey)), "keep") | dict.fromkeys(decision.start, "start")
    plan = shutdown.base_plan(survey, verdict, roles, run, tools, ran)
    apart = {member.host for member in survey.members if member.name in left}
    ends = {member.wal.last for member in survey.members if member.wal}
    plan = with_warnings(
        replace(
            plan,
            kind="startup",
            summary=decision.why,
            power=replace(power, certificate=certificate),
            hosts=tuple(host for host in plan.hosts if host.name not in apart),
            first=verdict.start.first if verdict.start and len(ends) > 1 else (),
            least_revision=max(
                verdict.start.revision if verdict.start else 0, certificate.revision if certificate else 0
            ),
        ),
        (
            *(
                Reason(
                    code="member-not-started",
                    subject=name,
                    text=f"{name} and its host were not started ({why}): requorum survey says whether to type "
                    f"requorum member replace {operand(name)}; then requorum startup again",
                )
                for name, why in left.items()
            ),
            *(Reason(code="shutdown-record-ignored", text=text) for text in shutdown_record.odd_copies(survey)),
        ),
    )
    return recover.with_phases(plan, STARTUP)


def _stacked(plan: Plan) -> tuple[PlanHost, ...]:
    """The hosts whose kubelet has to run for etcd, and would start the control plane with it; none while a quorum serves."""
    if any(member.role == "keep" for member in plan.members):
        return ()
    return tuple(plan.host(member.host) for member in plan.members if member.pod_image)


def _first(plan: Plan) -> tuple[PlanMember, ...]:
    return tuple(member for member in plan.members if member.name in plan.first)


def _rest(plan: Plan) -> tuple[PlanMember, ...]:
    """Also one that serves: a shutdown may have fenced it, and not stopped it yet."""
    wanted = (member for member in plan.members if member.role == "start" or is_power_run(member.deployment.fenced_by))
    return tuple(member for member in wanted if member.name not in plan.first)


def _without_tools(plan: Plan) -> tuple[PlanMember, ...]:
    return tuple(member for member in recover.bring(plan) if not member.deployment.image)


def _hosts(plan: Plan) -> tuple[PlanHost, ...]:
    return tuple(host for host in plan.hosts if (host.services or host.pods) and not plan.power.etcd_only)


STARTUP: recover.Outline = [
    ("lock every member", "lock", shutdown.members),
    ("pin the pods' images, so that kubelet does not delete them", "pin images", _stacked),
    ("keep the control plane back until etcd is proven", "stop services", _stacked),
    ("bring etcd's programs where they are missing", "bring tools", _without_tools),
    ("start a bare majority with the highest log", "switch on", _first),
    ("wait until it has a leader", "wait for a leader", lambda plan: (None,) * bool(plan.first)),
    ("start etcd", "switch on", _rest),
    ("prove: one revision, one hash, and all that was there before", "prove return", None),
    ("start API servers, controller-managers, schedulers, kubelets", "start services", _hosts),
    ("wait for the nodes, and uncordon what a shutdown has cordoned", "uncordon", None),
    ("wait for the workloads", "wait for workloads", None),
    ("unpin the images", "unpin images", _stacked),
    ("unlock", "unlock", shutdown.members),
]
