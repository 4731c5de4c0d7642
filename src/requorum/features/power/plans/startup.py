"""Decide which members an orderly startup can start as is, and plan the startup."""

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Literal

from requorum.base.messages.phrases import format_duration
from requorum.base.messages.reasons import Reason, with_warnings
from requorum.base.shell.shellwords import operand
from requorum.features.power.plans import shutdown
from requorum.plans import gates, outlines
from requorum.plans.model import Plan, PlanHost, PlanMember, PowerSettings
from requorum.survey.evidence.member_state import is_manageable
from requorum.survey.evidence.model import MANUAL_FENCE_PREFIX, MemberEvidence, Survey, is_power_run
from requorum.survey.evidence.shutdown_record import ShutdownRecord
from requorum.verdict import model
from requorum.verdict.checks import settings, versions
from requorum.verdict.checks.stopped_disk import describe_ignored_db, reason_to_keep_disk
from requorum.verdict.cluster import shutdown_record
from requorum.verdict.cluster.identity import identify_members
from requorum.verdict.cluster.wal_checks import is_running, majority
from requorum.verdict.model import Verdict
from requorum.verdict.recovery.start_as_is import disk_start_blocker_text

MAX_CLOCK_ERROR_SECONDS = 300.0
"""The largest tolerated clock error, in seconds. kubeadm and cfssl backdate certificates by this amount."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Decision:
    """The decision on how to start a cluster.

    - ``action``: ``start`` the members directly, ``recover`` them with a recovery's safeguards, or ``refuse``.
    - ``reason``: the explanation for the operator.
    - ``start``: the members to start as is.
    - ``skipped``: (name, reason) for each member that is left untouched.
    """

    action: Literal["start", "recover", "refuse"]
    reason: str
    start: tuple[str, ...] = ()
    skipped: tuple[tuple[str, str], ...] = ()


def decide(survey: Survey, verdict: Verdict, *, interrupted: bool, forced: bool) -> Decision:
    """Decide whether to start the members directly, recover them, or refuse.

    - ``interrupted``: whether a shutdown or startup is unfinished, which explains why the members are stopped.
    - ``forced``: whether ``--force`` was given. If so, the caller has removed the shutdown record from the survey.
    """
    record = shutdown_record.active_record(survey.members)
    changed = _changed_disks(survey, record)
    serving = gates.members_with_leader(survey)
    # A quorum may have started at boot. It is trusted only if none of its disks contradicts the shutdown record.
    if verdict.has_quorum and changed.keys().isdisjoint(serving):
        return _join_live_cluster(survey, serving, changed)
    if record and changed:
        return _refuse_changed_disks(record, changed)
    if fenced := _manually_fenced(survey):
        return Decision(
            action="refuse",
            reason=f"etcd was fenced manually on {', '.join(fenced)}; run `requorum fence --lift` to lift the fence",
        )

    # Starting a stopped cluster is safe only after a "start as is" verdict.
    record_problem = _describe_record_problem(record, forced=forced)
    if verdict.kind != model.START_AS_IS or verdict.start is None or verdict.refusal:
        return _refuse_verdict(survey, verdict, record_problem)

    all_can_start = not verdict.start.left_behind and _is_undisturbed(survey)
    if all_can_start and (start := _start_directly(survey, verdict, record, explained=interrupted or forced)):
        return start
    return Decision(action="recover", reason=f"{record_problem}, but the members can start as is")


def _changed_disks(survey: Survey, record: ShutdownRecord | None) -> dict[str, str]:
    """Map each member whose disk contradicts the shutdown record to a description of the difference."""
    if record is None:
        return {}
    changed = {}
    for member in survey.members:
        if mismatch := shutdown_record.describe_mismatch(member, record):
            changed[member.name] = mismatch
    return changed


def _join_live_cluster(survey: Survey, serving: Collection[str], changed: Mapping[str, str]) -> Decision:
    """Decide to start the members that can join the ``serving`` ones, and to skip the rest."""
    blockers = {}
    for member in survey.members:
        if member.name not in serving:
            blockers[member.name] = changed.get(member.name) or _join_blocker(survey, member)
    return Decision(
        action="start",
        reason="etcd was already serving",
        start=tuple(name for name, blocker in blockers.items() if not blocker),
        skipped=tuple((name, blocker) for name, blocker in blockers.items() if blocker),
    )


def _refuse_changed_disks(record: ShutdownRecord, changed: Mapping[str, str]) -> Decision:
    details = "; ".join(f"{name}: {reason}" for name, reason in changed.items())
    return Decision(
        action="refuse",
        reason=f"the disks do not match the shutdown record from {shutdown_record.format_time(record)}: {details}",
    )


def _manually_fenced(survey: Survey) -> list[str]:
    return [member.name for member in survey.members if _blocking_fence(member).startswith(MANUAL_FENCE_PREFIX)]


def _describe_record_problem(record: ShutdownRecord | None, *, forced: bool) -> str:
    """Return why the shutdown record does not justify a direct start."""
    if record:
        return "the disks cannot be verified from the shutdown record alone"
    if forced:
        return "`--force` ignores the shutdown record (if there is one)"
    return "no shutdown record was found"


def _refuse_verdict(survey: Survey, verdict: Verdict, record_problem: str) -> Decision:
    # With half of the members missing, the likely cause is hosts that are still off.
    if len(verdict.unsurveyed) >= len(survey.members):
        return Decision(
            action="refuse",
            reason=f"too few members are available without {', '.join(verdict.unsurveyed)}; power on more hosts first",
        )
    return Decision(action="refuse", reason=f"{record_problem}, and the verdict is '{verdict.kind}': {verdict.summary}")


def _is_undisturbed(survey: Survey) -> bool:
    """Return whether no member is serving, has moved, or has a fence that a startup must not lift."""
    if gates.members_with_leader(survey) or identify_members(survey).moved:
        return False
    return not any(map(_blocking_fence, survey.members))


def _start_directly(
    survey: Survey, verdict: Verdict, record: ShutdownRecord | None, *, explained: bool
) -> Decision | None:
    """Decide to start every member if ``record`` confirms each disk, or the stop is ``explained`` in another way."""
    names = tuple(member.name for member in survey.members)
    if record and all(shutdown_record.is_unchanged(member, record) for member in survey.members):
        subject = f"the disks of {', '.join(names)} are" if verdict.unsurveyed else "every disk is"
        reason = f"{subject} unchanged since the shutdown of {shutdown_record.format_time(record)}"
        return Decision(action="start", reason=reason, start=names)
    if explained:
        return Decision(action="start", reason="the members can start as is", start=names)
    return None


def _blocking_fence(member: MemberEvidence) -> str:
    """Return the ID of the run that fenced the member, or an empty string if no fence blocks a startup."""
    fence_owner = member.known_deployment.fenced_by if member.known_deployment else ""
    return "" if is_power_run(fence_owner) else fence_owner


def _join_blocker(survey: Survey, member: MemberEvidence) -> str:
    """Return why a stopped member must not join the live cluster, or an empty string if it can."""
    if not is_manageable(member):
        return "cannot determine how the member is deployed"
    if fence_owner := _blocking_fence(member):
        return (
            "the member was fenced manually"
            if fence_owner.startswith(MANUAL_FENCE_PREFIX)
            else f"the member is fenced by run {fence_owner}"
        )
    listed = {
        (other.known_live.cluster_id, peer.id, peer.name)
        for other in survey.members
        if other.known_live and other.known_live.leader
        for peer in other.known_live.members
    }
    wal = member.known_log
    if listed and wal is not None and (wal.cluster_id, wal.member_id, member.name) not in listed:
        return "the cluster ID or member ID in the member's WAL does not match what the live cluster reports"
    # An earlier startup that skipped this member closed the shutdown record, but the disk must still match it.
    record = shutdown_record.latest_record(survey.members)
    recorded = record.disk(member.name) if record else None
    same_member = recorded is not None and wal is not None and recorded.member_id == wal.member_id
    return (
        reason_to_keep_disk(survey, member)
        or disk_start_blocker_text(member)
        or describe_ignored_db(survey, member)
        or (shutdown_record.describe_mismatch(member, record) if record and same_member else "")
    )


def is_starting_up(survey: Survey) -> bool:
    """Return whether the cluster is still starting on its own, for example after a reboot.

    This is true if a majority of members are running or about to start, but some of them have no leader yet. The caller
    should wait for the election before evaluating the disks.
    """
    kubelets = {
        host.name
        for host in survey.hosts
        if any(
            service.unit == "kubelet.service" and service.active in ("active", "activating")
            for service in host.services
        )
    }

    def starts(member: MemberEvidence) -> bool:
        deployment = member.known_deployment
        unfenced_pod = deployment is not None and "kubelet.service" in deployment.units and not deployment.fenced_by
        return is_running(member) or (unfenced_pod and member.host in kubelets and not disk_start_blocker_text(member))

    starting = sum(map(starts, survey.members))
    return len(gates.members_with_leader(survey)) < starting >= majority(len(survey.members))


def wrong_clocks(survey: Survey) -> dict[str, str]:
    """Map each host whose clock is wrong to a description of the error."""
    wrong = {
        host.name: (
            f"the clock is {format_duration(abs(host.clock_ahead))} {'ahead of' if host.clock_ahead > 0 else 'behind'} "
            "this machine's clock"
        )
        for host in survey.hosts
        if abs(host.clock_ahead) > MAX_CLOCK_ERROR_SECONDS
    }
    record = shutdown_record.active_record(survey.members)
    for member in survey.members:
        recorded = record and record.disk(member.name)
        if recorded and member.clock and (seconds_back := recorded.clock - member.clock) > MAX_CLOCK_ERROR_SECONDS:
            wrong[member.host] = (
                f"the clock has moved backward: it is {format_duration(seconds_back)} behind the time recorded "
                "at shutdown"
            )
    return wrong


def start_blockers(survey: Survey, names: Collection[str]) -> Iterator[str]:
    """Yield the reasons why the named members cannot be started safely. Problems with their data are not included."""
    members = [member for member in survey.members if member.name in names]
    if members:
        for reason, hint in (settings.refusal(survey, members), versions.refusal(survey, members, as_is=True)):
            if reason:
                yield f"{reason} ({hint})"
    if not any(map(is_manageable, survey.members)):
        yield "cannot determine how any member is deployed; run `requorum check --ready` for details"
    for member in members:
        if not is_manageable(member):
            yield f"cannot determine how {member.name} is deployed"


def startup_plan(
    survey: Survey,
    verdict: Verdict,
    decision: Decision,
    power: PowerSettings,
    *,
    run: str,
    bin_dir: str,
    stopped_units: Collection[str],
) -> Plan:
    """Return the plan that starts the members listed in ``decision``.

    The host of a skipped member is left untouched, because starting its kubelet could start the member too.
    """
    record, skipped = shutdown_record.active_record(survey.members), dict(decision.skipped)
    known = {member.name for member in survey.members if is_manageable(member)}
    roles = dict.fromkeys(known.intersection(gates.members_with_leader(survey)), "keep") | dict.fromkeys(
        decision.start, "start"
    )
    plan = shutdown.base_plan(survey, verdict, roles, run, bin_dir, stopped_units)
    skipped_hosts = {member.host for member in survey.members if member.name in skipped}
    wal_ends = {member.known_log.last for member in survey.members if member.known_log}
    plan = with_warnings(
        replace(
            plan,
            kind="startup",
            summary=decision.reason,
            power=replace(power, certificate=record),
            hosts=tuple(host for host in plan.hosts if host.name not in skipped_hosts),
            first=verdict.start.first if verdict.start and len(wal_ends) > 1 else (),
            least_revision=max(verdict.start.revision if verdict.start else 0, record.revision if record else 0),
        ),
        (
            *(
                Reason(
                    code="member-not-started",
                    subject=name,
                    text=f"{name} and the services on its host were not started ({reason}). Run "
                    "`requorum survey` to see whether the member needs "
                    f"`requorum member replace {operand(name)}`. Then rerun `requorum startup`",
                )
                for name, reason in skipped.items()
            ),
            *(
                Reason(code="shutdown-record-ignored", text=text)
                for text in shutdown_record.describe_ignored_copies(survey)
            ),
        ),
    )
    return outlines.with_phases(plan, STARTUP)


def _stacked_hosts(plan: Plan) -> tuple[PlanHost, ...]:
    """Return the hosts that run etcd as a static pod, where starting kubelet also starts the control plane.

    The result is empty if a quorum is already serving.
    """
    if any(member.role == "keep" for member in plan.members):
        return ()
    return tuple(plan.host(member.host) for member in plan.members if member.pod_image)


def _initial_quorum(plan: Plan) -> tuple[PlanMember, ...]:
    return tuple(member for member in plan.members if member.name in plan.first)


def _remaining_members(plan: Plan) -> tuple[PlanMember, ...]:
    """Return the members to start after the initial quorum.

    This includes serving members that an interrupted shutdown fenced but did not stop.
    """
    wanted = (member for member in plan.members if member.role == "start" or is_power_run(member.deployment.fenced_by))
    return tuple(member for member in wanted if member.name not in plan.first)


def _members_needing_binaries(plan: Plan) -> tuple[PlanMember, ...]:
    return tuple(member for member in outlines.members_needing_binaries(plan) if not member.deployment.image)


def _hosts_with_services(plan: Plan) -> tuple[PlanHost, ...]:
    return tuple(host for host in plan.hosts if (host.services or host.pods) and not plan.power.etcd_only)


STARTUP: outlines.Outline = [
    ("lock every member", "lock", outlines.all_members),
    ("pin the static pod images so that kubelet does not delete them", "pin images", _stacked_hosts),
    ("keep the control plane stopped until etcd is verified", "stop services", _stacked_hosts),
    ("copy etcd binaries to the hosts that lack them", "bring tools", _members_needing_binaries),
    ("start a quorum with the most up-to-date WAL", "switch on", _initial_quorum),
    (
        "wait for the members started so far to elect a leader",
        "wait for a leader",
        lambda plan: (None,) * bool(plan.first),
    ),
    ("start etcd", "switch on", _remaining_members),
    ("verify that revisions and hashes match and no data is missing", "prove return", None),
    ("start the API servers, controller managers, schedulers and kubelets", "start services", _hosts_with_services),
    ("wait for the nodes and uncordon those that the shutdown cordoned", "uncordon", None),
    ("wait for the workloads", "wait for workloads", None),
    ("unpin the images", "unpin images", _stacked_hosts),
    ("release the locks", "unlock", outlines.all_members),
]
