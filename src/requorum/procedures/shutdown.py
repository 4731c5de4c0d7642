"""An orderly shutdown: what speaks against it, its plan, and what its certificate may say. Pure (adr 33)."""

import datetime
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace

from requorum.abridge import abridged, abridged_warnings
from requorum.errors import Refused
from requorum.evidence.model import Certificate, LogEvidence, MemberEvidence, Survey, Unknown
from requorum.evidence.shutdown_record import PowerOff
from requorum.procedures import recover
from requorum.procedures.model import Plan, PlanHost, PlanMember, Power
from requorum.procedures.replace import serves, would_not_restart
from requorum.reasons import Reason, add_warnings, texts, with_warnings
from requorum.shellwords import operand, quote
from requorum.verdict import model
from requorum.verdict.checks.members import EXPIRES_SOON_DAYS
from requorum.verdict.cluster import shutdown_record
from requorum.verdict.cluster.identity import identities
from requorum.verdict.cluster.wal_checks import runs_now
from requorum.verdict.model import Verdict

CONTROLLERS = ("kube-controller-manager", "kube-scheduler")
API_SERVERS = ("kube-apiserver",)
KUBELETS = ("kubelet",)
SPARE_BYTES = 256 << 20
"""What must stay free beside the snapshot: etcd preallocates two WAL files at its start."""
SNAPSHOTS_KEPT = 3


def understood(member: MemberEvidence) -> bool:
    """Whether a member is known well enough to be stopped and started."""
    return not any(isinstance(part, Unknown) for part in (member.config, member.deployment, member.place))


def objections(survey: Survey, verdict: Verdict, powered_off: Collection[str]) -> Iterator[Reason]:
    """Why a shutdown could not promise that the cluster comes back as it is."""
    if verdict.kind != model.HEALTHY:
        yield Reason(code="cluster-unhealthy", text=f"the cluster is not healthy: {verdict.summary}")
    for host in survey.hosts:
        if why := host.unreachable or host.fault:
            yield Reason(
                code="host-not-stopped",
                subject=host.name,
                text=f"what runs on {host.name} is not stopped: {why.removeprefix(f'{host.name}: ')}",
            )
    if all(member.reachable for member in survey.members):
        for name in verdict.unsurveyed:
            if name not in powered_off:
                yield Reason(
                    code="member-not-stopped",
                    subject=name,
                    text=f"{name} is a member, and was not looked at: its etcd is not stopped",
                )
    for member in survey.members:
        if member.reachable and not understood(member):
            yield Reason(
                code="member-not-stopped",
                subject=member.name,
                text=f"how {member.name} runs is not understood: its etcd is not stopped",
            )
        if text := restart_fails(member, survey):
            yield Reason(code="restart-would-fail", subject=member.name, text=f"{member.name}: {text}")
        if not has_room(member):
            yield Reason(
                code="no-space",
                subject=member.host,
                text=f"{member.host} has no room for a snapshot beside {member.data_dir}, with {SPARE_BYTES >> 20} MiB to spare",
            )
    for name, urls in identities(survey).moved.items():
        yield Reason(
            code="peer-url-changed",
            subject=name,
            text=f"the others would look for {name} at {', '.join(urls)}, and its configuration has another peer URL",
        )
    yield from (
        Reason(code="danger-found", subject=finding.subject, text=f"{finding.subject}: {finding.text}")
        for finding in verdict.findings
        if finding.level == "danger"
    )


def restart_fails(member: MemberEvidence, survey: Survey) -> str:
    """What to do about a member that runs, and would not start again; else empty."""
    if not (why := would_not_restart(member)):
        return ""
    way = f"requorum member replace {operand(member.name)}"
    if len(survey.members) < 3:  # the others are no quorum without it
        way = "requorum shutdown --force saves a snapshot and stops it, requorum recover rebuilds it"
    return f"it runs, but would not start again ({why}): {way}"


def running_beside(others: Mapping[str, Sequence[str]], power: Power) -> tuple[Reason, ...]:
    """A warning for each other cluster that runs on these hosts; raises Refused where they are to go off under it, unforced."""
    told = tuple(
        Reason(
            code="cluster-not-stopped",
            subject=name,
            text=f"the cluster {name} is on {', '.join(hosts)} too, and was not seen to be stopped: "
            + (
                "it goes off with them, uncertified"
                if power.poweroff and power.force
                else f"requorum shutdown --cluster {quote(name)}"
            ),
        )
        for name, hosts in others.items()
    )
    if told and power.poweroff and not power.force:
        raise Refused(
            "; ".join(texts(told)),
            code="neighbor-running",
            changed="nothing was changed",
            hint="--cluster all shuts them all down first",
        )
    return told


def in_turn(plans: Sequence[Plan], passed_over: Sequence[str]) -> list[Plan]:
    """The plans of clusters on the same hosts, in their order: only the last calls a host safe, or switches it off.
    ``passed_over`` says of those without a plan why they have none; no host is safe then."""

    def shared(plan: Plan) -> Power:
        return replace(plan.power, shared=tuple(name for wave in waves(plan) for name in wave))

    *before, last = plans
    if passed_over:
        warnings = tuple(Reason(code="cluster-not-stopped", text=f"not stopped: {why}") for why in passed_over)
        last = add_warnings(
            replace(
                last,
                power=shared(last),
            ),
            *warnings,
        )
    return [*(replace(plan, power=replace(shared(plan), poweroff=False)) for plan in before), last]


def has_room(member: MemberEvidence) -> bool:
    """For one more copy of its db."""
    return member.layout is None or member.layout.free >= getattr(member.db, "total_size", 0) + SPARE_BYTES


def expiring(certificates: Mapping[str, Sequence[Certificate]], before: float) -> Iterator[Reason]:
    """Of each host the certificates that end before a time (seconds since 1970), or may: they could not be read."""
    for host, own in certificates.items():
        for unread in (certificate for certificate in own if certificate.fault):
            text = f"{host}: cannot tell when the certificates in {unread.path} expire: {unread.fault}"
            yield Reason(code="certificate-expiring", subject=host, text=text)
        if ending := sorted((one.not_after, one.path) for one in own if not one.fault and one.not_after < before):
            day = datetime.datetime.fromtimestamp(ending[0][0], datetime.UTC).date()
            more = f" (and {len(ending) - 1} more)" if ending[1:] else ""
            yield Reason(
                code="certificate-expiring",
                subject=host,
                text=f"{host}: certificate {ending[0][1]} is valid until {day} only{more}: renew it",
            )


def soon(now: float) -> float:
    """Until when certificates should last where nobody has said how long the outage is."""
    return now + EXPIRES_SOON_DAYS * 86400


def under_way(survey: Survey) -> Iterator[Reason]:
    """What of etcd's a shutdown would interrupt, or put in force."""
    for member in survey.members:
        if member.status and member.status.next_at:
            yield Reason(
                code="config-changed",
                subject=member.name,
                text=f"{member.name}'s configuration has changed since its start: it comes back at {member.status.next_at}",
            )
    answers = [member.status for member in survey.members if member.status]
    peers = {peer for live in answers for peer in live.members}
    if joining := sorted({peer.name or f"{peer.id:x}" for peer in peers if peer.learner or not peer.name}):
        yield Reason(
            code="member-change-in-progress",
            text=f"a member change is under way: {', '.join(joining)} has not started, or does not vote yet",
        )
    if len(versions := sorted({live.version for live in answers})) > 1:
        yield Reason(
            code="upgrade-in-progress", text=f"an upgrade may be under way: the members run etcd {', '.join(versions)}"
        )


def is_down(survey: Survey, power: Power) -> bool:
    """Whether a shutdown has done all that is asked for now, and nothing has run since."""
    certificate = shutdown_record.in_force(survey.members)
    if certificate is None or (power.hold and not certificate.held):
        return False
    for member in (one for one in survey.members if one.reachable):
        then, now = certificate.disk(member.name), shutdown_record.disk_of(member)
        if runs_now(member) or not then or not now or (then.term, then.index) != (now.term, now.index):
            return False
    return not any(service.active == "active" for host in survey.hosts for service in host.services)


def base_plan(
    survey: Survey, verdict: Verdict, roles: Mapping[str, str], run: str, tools: str, ran: Collection[str]
) -> Plan:
    """What a shutdown and a startup have in common. ``ran``: the units that an earlier shutdown stopped, as ``HOST: UNIT``."""
    plan = recover.new_plan(survey, verdict, run, tools, (), ())
    # The first is the one that is asked.
    about = sorted(
        (member for member in survey.members if member.name in roles), key=lambda one: (not serves(one), _learns(one))
    )
    hosts = tuple(
        replace(
            host,
            services=tuple(
                replace(one, wanted=one.wanted or f"{host.name}: {one.unit}" in ran) for one in host.services
            ),
        )
        for host in plan.hosts
    )
    members = tuple(recover.planned_member(member, roles[member.name], "", survey, tools, run) for member in about)
    return with_warnings(replace(plan, members=members, hosts=hosts, snapshots=(), full=False), ())


def _learns(member: MemberEvidence) -> bool:
    log = member.log
    return isinstance(log, LogEvidence) and any(log.member_id in last.learners for last in log.voter_sets[-1:])


def stopped_by(plan: Plan) -> tuple[str, ...]:
    """What runs on a plan's hosts beside etcd, as ``HOST: NAME``."""
    return tuple(
        f"{host.name}: {name}"
        for host in plan.hosts
        for name in (*(pod.program for pod in host.pods), *(one.unit for one in host.services if one.wanted))
    )


def shutdown_plan(
    survey: Survey,
    verdict: Verdict,
    power: Power,
    against: Sequence[Reason],
    *,
    run: str,
    tools: str,
    ran: Collection[str],
) -> Plan:
    """Raises Refused for what speaks ``against`` it, unless it is forced: those are its warnings then."""
    roles = {member.name: "keep" for member in survey.members if understood(member)}
    if not roles or (against and not power.force):
        raise Refused(
            f"not shut down: {'; '.join(abridged_warnings(against)) or 'no member was found'}",
            code="shutdown-unsafe",
            changed="nothing was changed",
            hint="requorum check says what helps; --powered-off HOST names a host that is off already; --force stops what can be "
            "stopped all the same, and it is then not certain that the cluster comes back by itself",
        )
    last = shutdown_record.newest(survey.members)
    snapshot = any(map(serves, survey.members)) and all(map(has_room, survey.members))
    odd = {member.host for member in survey.members if member.reachable and not (understood(member) or member.absent)}
    odd |= {host.name for host in survey.hosts if host.fault}
    plan = replace(
        base_plan(survey, verdict, roles, run, tools, ran),
        kind="shutdown",
        power=replace(
            power,
            snapshot=snapshot,
            not_stopped=(*power.not_stopped, *sorted(odd)),
            certificate=_still_binding(survey),
            serial=last.serial + 1 if last else 1,
        ),
        powered_off=verdict.unsurveyed,
    )
    return recover.with_phases(with_warnings(plan, against), SHUTDOWN)


def _still_binding(survey: Survey) -> PowerOff | None:
    """The certificate that no startup has closed, without the disks of members that were replaced since, and serve."""
    if (last := shutdown_record.in_force(survey.members)) is None:
        return None
    ids = {
        one.name: one.status.member_id
        for one in survey.members
        if one.status and one.status.leader and not shutdown_record.contradiction(one, last)
    }
    return replace(last, disks=tuple(disk for disk in last.disks if ids.get(disk.member) in (None, disk.member_id)))


def doubts(survey: Survey, verdict: Verdict) -> Iterator[str]:
    """What keeps a certificate from saying that all logs end at one entry, and all dbs are sound."""
    disks = [disk for member in survey.members if (disk := shutdown_record.disk_of(member))]
    if verdict.start is None:
        yield f"the disks are not proven to start as they are: {verdict.summary}"
    else:
        yield from (f"{left.member} must not start as it is: {left.why}" for left in verdict.start.left_behind)
    if len({(disk.term, disk.index) for disk in disks}) > 1:
        yield f"the logs end at different entries ({', '.join(f'{disk.member} {disk.index}' for disk in disks)})"
    yield from (f"{disk.member}'s db was not read in full" for disk in disks if not disk.db_hash)
    yield from (f"{name}'s disk was not read" for name in verdict.unsurveyed)


def in_place_of(before: PowerOff | None, made: PowerOff, survey: Survey) -> PowerOff:
    """A certificate that follows one still in force: it makes no swapped disk a good one, and forgets nothing that
    still holds."""
    if before is None:
        return made
    changed = {one.name: why for one in survey.members if (why := shutdown_record.contradiction(one, before))}
    kept = [disk for disk in before.disks if disk.member in changed or not made.disk(disk.member)]
    hashed = made if made.hash else before
    return replace(
        made,
        disks=(*(disk for disk in made.disks if disk.member not in changed), *kept),
        hash=hashed.hash,
        hash_revision=hashed.hash_revision,
        compacted=hashed.compacted,
        cordoned=made.cordoned or before.cordoned,
        snapshots=made.snapshots or (before.snapshots if made.revision <= before.revision else ()),
        doubts=(
            *made.doubts,
            *(f"{name} is not as the shutdown before left it: {why}" for name, why in changed.items()),
        ),
    )


def waves(plan: Plan) -> list[list[str]]:
    """The hosts in the order in which they go off: workers, the control plane, etcd."""
    groups = [
        [host.name for host in plan.power.workers],
        [host.name for host in plan.hosts if "etcd" not in host.roles],
        [host.name for host in plan.hosts if "etcd" in host.roles],
    ]
    return [group for group in groups if group]


def announcement(plan: Plan) -> str:
    """What the operator agrees to."""
    power = plan.power
    lines = [f"This STOPS {plan.cluster}: etcd, and Kubernetes' control plane where there is one."]
    if power.drain:
        lines.append("Every node is drained: its pods are evicted, and their emptyDir volumes deleted.")
    if power.poweroff:
        lines.append(f"Then these are SWITCHED OFF: {'; then '.join(map(abridged, waves(plan)))}.")
    return "\n".join(lines)


def members(plan: Plan) -> tuple[PlanMember, ...]:
    """All of them."""
    return plan.members


def _with(programs: Sequence[str]) -> object:
    def hosts(plan: Plan) -> tuple[PlanHost, ...]:
        return tuple(host for host in plan.hosts if any(host.running(programs)))

    return hosts


def _held(plan: Plan) -> tuple[PlanHost, ...]:
    return tuple(host for host in plan.hosts if plan.power.hold and (host.services or host.pods))


SHUTDOWN: recover.Outline = [
    ("lock every member", "lock", members),
    (
        "save a snapshot, verify it, and put it on every etcd host",
        "back up",
        lambda plan: (None,) * plan.power.snapshot,
    ),
    ("cordon the nodes", "cordon", lambda plan: (None,) * plan.power.cordon),
    ("drain the workers, then the control plane's nodes", "drain", lambda plan: (None,) * bool(plan.power.drain)),
    ("stop controller-managers and schedulers", "stop controllers", _with(CONTROLLERS)),
    ("stop the API servers", "stop apiservers", _with(API_SERVERS)),
    ("stop the kubelets", "stop kubelets", _with(KUBELETS)),
    ("fence them, so that no boot starts them", "stop services", _held),
    ("wait until every member is at one index, with one hash", "settle", None),
    ("stop etcd, the leader last", "stop etcd", None),
    ("read every disk in full, and write the power-off certificate", "certify", None),
    ("unlock", "unlock", members),
]
