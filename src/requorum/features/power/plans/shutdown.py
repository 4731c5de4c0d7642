"""Check whether an orderly shutdown is safe, plan it, and determine the contents of its shutdown record."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace

from requorum.base.errors import Refused
from requorum.base.messages.long_lists import abridged, abridged_warnings
from requorum.base.messages.reasons import Reason, add_warnings, texts, with_warnings
from requorum.base.shell.shellwords import quote
from requorum.plans import outlines, planning
from requorum.plans.choices import NO_EXCLUSIONS, Exclusions
from requorum.plans.model import Plan, PlanHost, PowerSettings
from requorum.plans.replace import is_serving_voter, restart_warning
from requorum.runs.support.disk_probe import SPARE_BYTES
from requorum.survey.evidence.member_state import is_manageable
from requorum.survey.evidence.model import MemberEvidence, Survey
from requorum.survey.evidence.shutdown_record import ShutdownRecord
from requorum.verdict.checks import hidden_data
from requorum.verdict.cluster import shutdown_record
from requorum.verdict.cluster.identity import identify_members
from requorum.verdict.cluster.wal_checks import is_running
from requorum.verdict.model import Verdict

CONTROLLERS = ("kube-controller-manager", "kube-scheduler")
API_SERVERS = ("kube-apiserver",)
KUBELETS = ("kubelet",)
SNAPSHOTS_KEPT = 3


def find_risks(survey: Survey, verdict: Verdict, exclusions: Exclusions) -> Iterator[Reason]:
    """Yield each reason why the cluster might not come back intact after a shutdown."""
    if not verdict.all_serving:
        yield Reason(code="cluster-unhealthy", text=f"the cluster is not healthy: {verdict.summary}")
    for host in survey.hosts:
        if reason := host.unreachable or host.fault:
            yield Reason(
                code="host-not-stopped",
                subject=host.name,
                text=f"cannot stop the services on {host.name}: {reason.removeprefix(f'{host.name}: ')}",
            )
    if all(member.reachable for member in survey.members):
        for name in verdict.unsurveyed:
            if name not in exclusions.powered_off:
                yield Reason(
                    code="member-not-stopped",
                    subject=name,
                    text=f"cannot stop member {name}, because it was not surveyed",
                )
    for member in survey.members:
        if member.reachable and not is_manageable(member):
            yield Reason(
                code="member-not-stopped",
                subject=member.name,
                text=f"cannot stop member {member.name}, because requorum cannot determine how it is deployed",
            )
        if text := restart_warning(member, survey):
            yield Reason(code="restart-would-fail", subject=member.name, text=f"{member.name}: {text}")
        if not has_snapshot_space(member):
            yield Reason(
                code="no-space",
                subject=member.host,
                text=f"{member.host} does not have enough free space to save a snapshot next to "
                f"{member.data_dir} and keep {SPARE_BYTES >> 20} MiB free",
            )
    for name, urls in identify_members(survey).moved.items():
        yield Reason(
            code="peer-url-changed",
            subject=name,
            text=f"the cluster lists {name} at {', '.join(urls)}, but the member is configured with a different "
            "peer URL",
        )
    yield from (
        Reason(code="danger-found", subject=finding.subject, text=f"{finding.subject}: {finding.text}")
        for finding in verdict.findings
        if finding.level == "danger"
    )


def check_other_clusters(others: Mapping[str, Sequence[str]], power: PowerSettings) -> tuple[Reason, ...]:
    """Return a warning for each other etcd cluster that may be running on the same hosts.

    Raises Refused instead if the hosts would be powered off and ``--force`` was not given.
    """
    warnings = tuple(
        Reason(
            code="cluster-not-stopped",
            subject=name,
            text=f"cluster {name} also has members on {', '.join(hosts)} and may still be running; "
            + (
                "powering off the hosts will stop that cluster without writing a shutdown record"
                if power.poweroff and power.force
                else f"run `requorum shutdown --cluster {quote(name)}` to stop it"
            ),
        )
        for name, hosts in others.items()
    )
    if warnings and power.poweroff and not power.force:
        raise Refused(
            "; ".join(texts(warnings)),
            code="neighbor-running",
            changed="nothing was changed",
            hint="use `--cluster all` to shut down every cluster before the hosts are powered off",
        )
    return warnings


def sequence_plans(plans: Sequence[Plan], skipped: Sequence[str]) -> list[Plan]:
    """Adjust the shutdown plans of clusters that share hosts, so that they can run in sequence.

    Only the last plan powers hosts off or reports them as safe to power off. ``skipped`` has a reason for each cluster
    that will not be shut down. If any cluster is skipped, no host is reported as safe to power off.
    """

    def shared(plan: Plan) -> PowerSettings:
        return replace(plan.power, shared=tuple(name for wave in power_off_groups(plan) for name in wave))

    *before, last = plans
    if skipped:
        warnings = tuple(Reason(code="cluster-not-stopped", text=f"not stopped: {reason}") for reason in skipped)
        last = add_warnings(replace(last, power=shared(last)), *warnings)
    return [*(replace(plan, power=replace(shared(plan), poweroff=False)) for plan in before), last]


def has_snapshot_space(member: MemberEvidence) -> bool:
    """Return whether the member's disk has space for a snapshot plus ``SPARE_BYTES``. Return True if that is unknown."""
    db_size = member.readable_db.total_size if member.readable_db else 0
    return member.known_place is None or member.known_place.free >= db_size + SPARE_BYTES


def pending_changes(survey: Survey) -> Iterator[Reason]:
    """Yield a warning for each pending change to etcd, such as a membership change or an edited configuration.

    A shutdown would interrupt such a change, or the restart would put it into effect.
    """
    for member in survey.members:
        if member.known_live and member.known_live.next_at:
            yield Reason(
                code="config-changed",
                subject=member.name,
                text=f"{member.name}'s configuration has changed since it started; after a restart its endpoint "
                f"will be {member.known_live.next_at}",
            )
    statuses = [member.known_live for member in survey.members if member.known_live]
    peers = {peer for status in statuses for peer in status.members}
    if joining := sorted({peer.name or f"{peer.id:x}" for peer in peers if peer.learner or not peer.name}):
        yield Reason(
            code="member-change-in-progress",
            text=f"a membership change is in progress: {', '.join(joining)} has not started or is still a learner",
        )
    if len(versions := sorted({status.version for status in statuses})) > 1:
        yield Reason(
            code="upgrade-in-progress",
            text=f"an upgrade may be in progress: the members run different etcd versions ({', '.join(versions)})",
        )


def is_shut_down(survey: Survey, power: PowerSettings) -> bool:
    """Return whether the cluster was already shut down and has not run since.

    If ``power.hold`` is set, the earlier shutdown must also have used ``--hold``.
    """
    record = shutdown_record.active_record(survey.members)
    if record is None or (power.hold and not record.held):
        return False
    for member in (member for member in survey.members if member.reachable):
        recorded, current = record.disk(member.name), shutdown_record.disk_state(member)
        if (
            is_running(member)
            or not recorded
            or not current
            or (recorded.term, recorded.index) != (current.term, current.index)
        ):
            return False
    return not any(service.active == "active" for host in survey.hosts for service in host.services)


def base_plan(
    survey: Survey, verdict: Verdict, roles: Mapping[str, str], run: str, bin_dir: str, stopped_units: Collection[str]
) -> Plan:
    """Return a plan with the fields that a shutdown and a startup share.

    ``stopped_units`` lists the units that an earlier shutdown stopped, each as ``HOST: UNIT``.
    """
    plan = planning.new_plan(survey, verdict, run, bin_dir, (), NO_EXCLUSIONS)
    # Cluster-wide requests go to the first member, so put a serving voter first.
    participants = sorted(
        (member for member in survey.members if member.name in roles),
        key=lambda member: (not is_serving_voter(member), _is_learner(member)),
    )
    hosts = tuple(
        replace(
            host,
            services=tuple(
                replace(service, wanted=service.wanted or f"{host.name}: {service.unit}" in stopped_units)
                for service in host.services
            ),
        )
        for host in plan.hosts
    )
    members = tuple(
        planning.planned_member(member, roles[member.name], "", survey, bin_dir, run) for member in participants
    )
    return with_warnings(replace(plan, members=members, hosts=hosts, snapshots=(), full=False), ())


def _is_learner(member: MemberEvidence) -> bool:
    wal = member.known_log
    return wal is not None and any(wal.member_id in last.learners for last in wal.voter_sets[-1:])


def shutdown_plan(
    survey: Survey,
    verdict: Verdict,
    power: PowerSettings,
    risks: Sequence[Reason],
    *,
    run: str,
    bin_dir: str,
    stopped_units: Collection[str],
) -> Plan:
    """Return the shutdown plan. Raises Refused if there are ``risks``, unless ``--force`` turns them into warnings."""
    roles = {member.name: "keep" for member in survey.members if is_manageable(member)}
    if not roles or (risks and not power.force):
        raise Refused(
            f"shutdown refused: {'; '.join(abridged_warnings(risks)) or 'no member was found'}",
            code="shutdown-unsafe",
            changed="nothing was changed",
            hint="run `requorum check` for advice. If a host is already off, add `--powered-off HOST`. For a "
            "best-effort shutdown, add `--force`; the cluster may then fail to restart on its own",
        )
    last = shutdown_record.latest_record(survey.members)
    snapshot = any(map(is_serving_voter, survey.members)) and all(map(has_snapshot_space, survey.members))
    snapshot = snapshot and not hidden_data.affected(survey)  # it would displace older ones, and go to the stores
    unmanageable = {
        member.host for member in survey.members if member.reachable and not (is_manageable(member) or member.absent)
    }
    unmanageable |= {host.name for host in survey.hosts if host.fault}
    plan = replace(
        base_plan(survey, verdict, roles, run, bin_dir, stopped_units),
        kind="shutdown",
        power=replace(
            power,
            snapshot=snapshot,
            not_stopped=(*power.not_stopped, *sorted(unmanageable)),
            certificate=_open_record(survey),
            bad_pages=tuple(member.name for member in survey.members if member.bad_page),
            serial=last.serial + 1 if last else 1,
        ),
        powered_off=verdict.unsurveyed,
    )
    return outlines.with_phases(with_warnings(plan, risks), SHUTDOWN)


def _open_record(survey: Survey) -> ShutdownRecord | None:
    """Return the latest shutdown record, or None if there is none or ``requorum startup`` has run since.

    The returned record omits any member that has since been replaced by a serving member.
    """
    if (record := shutdown_record.active_record(survey.members)) is None:
        return None
    ids = {
        member.name: member.known_live.member_id
        for member in survey.members
        if member.known_live and member.known_live.leader and not shutdown_record.describe_mismatch(member, record)
    }
    return replace(record, disks=tuple(disk for disk in record.disks if ids.get(disk.member) in (None, disk.member_id)))


def record_caveats(survey: Survey, verdict: Verdict) -> Iterator[str]:
    """Yield caveats to store in the shutdown record, such as unread disks or WALs that end at different entries."""
    disks = [disk for member in survey.members if (disk := shutdown_record.disk_state(member))]
    if verdict.start is None:
        yield f"cannot confirm that the members can start as is: {verdict.summary}"
    else:
        yield from (
            f"{left.member} must not be started on its existing data: {left.why}" for left in verdict.start.left_behind
        )
    if len({(disk.term, disk.index) for disk in disks}) > 1:
        yield (
            "the WALs end at different entries (last index: "
            f"{', '.join(f'{disk.member} {disk.index}' for disk in disks)})"
        )
    yield from (f"{disk.member}'s db was not read in full" for disk in disks if not disk.db_hash)
    yield from (f"{name}'s disk was not read" for name in verdict.unsurveyed)


def merge_records(previous: ShutdownRecord | None, new_record: ShutdownRecord, survey: Survey) -> ShutdownRecord:
    """Merge the records of two shutdowns that had no startup between them.

    If a disk no longer matches the earlier record, its earlier state is kept so that the next startup still detects the
    change. Values missing from the new record, such as the KV hash, are carried over if they are still valid.
    """
    if previous is None:
        return new_record
    changed = {
        member.name: reason
        for member in survey.members
        if (reason := shutdown_record.describe_mismatch(member, previous))
    }
    kept = [disk for disk in previous.disks if disk.member in changed or not new_record.disk(disk.member)]
    hashed = new_record if new_record.hash else previous
    return replace(
        new_record,
        disks=(*(disk for disk in new_record.disks if disk.member not in changed), *kept),
        hash=hashed.hash,
        hash_revision=hashed.hash_revision,
        compacted=hashed.compacted,
        cordoned=new_record.cordoned or previous.cordoned,
        snapshots=new_record.snapshots or (previous.snapshots if new_record.revision <= previous.revision else ()),
        doubts=(
            *new_record.doubts,
            *(f"{name} does not match the previous shutdown record: {reason}" for name, reason in changed.items()),
        ),
    )


def power_off_groups(plan: Plan) -> list[list[str]]:
    """Return the hosts in groups, in power-off order: workers, then the control plane, then etcd."""
    groups = [
        [host.name for host in plan.power.workers],
        [host.name for host in plan.hosts if "etcd" not in host.roles],
        [host.name for host in plan.hosts if "etcd" in host.roles],
    ]
    return [group for group in groups if group]


def announcement(plan: Plan) -> str:
    """Return the notice that the operator confirms before a shutdown."""
    power = plan.power
    lines = [f"This will STOP etcd cluster {plan.cluster} and its Kubernetes control plane, if it has one."]
    if power.drain:
        lines.append("Every node will be drained, which evicts its pods and deletes their emptyDir volumes.")
    if power.poweroff:
        lines.append(f"These hosts will then be POWERED OFF: {'; then '.join(map(abridged, power_off_groups(plan)))}.")
    return "\n".join(lines)


def _hosts_running(programs: Sequence[str]) -> object:
    def hosts(plan: Plan) -> tuple[PlanHost, ...]:
        return tuple(host for host in plan.hosts if any(host.running(programs)))

    return hosts


def _hosts_to_fence(plan: Plan) -> tuple[PlanHost, ...]:
    return tuple(host for host in plan.hosts if plan.power.hold and (host.services or host.pods))


SHUTDOWN: outlines.Outline = [
    ("lock every member", "lock", outlines.all_members),
    (
        "save and verify a snapshot, and copy it to every etcd host",
        "back up",
        lambda plan: (None,) * plan.power.snapshot,
    ),
    ("cordon the nodes", "cordon", lambda plan: (None,) * plan.power.cordon),
    ("drain the workers, then the control-plane nodes", "drain", lambda plan: (None,) * bool(plan.power.drain)),
    ("stop the controller managers and schedulers", "stop controllers", _hosts_running(CONTROLLERS)),
    ("stop the API servers", "stop apiservers", _hosts_running(API_SERVERS)),
    ("stop the kubelets", "stop kubelets", _hosts_running(KUBELETS)),
    ("fence the stopped services so that they do not start at boot", "stop services", _hosts_to_fence),
    ("wait until all members have the same index and hash", "settle", None),
    ("stop etcd on the followers, then on the leader", "stop etcd", None),
    ("read each member's data in full and write the shutdown record", "certify", None),
    ("release the locks", "unlock", outlines.all_members),
]
