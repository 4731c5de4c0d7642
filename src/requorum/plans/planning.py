"""Build the parts that every kind of plan takes from a survey: its members, hosts and common fields."""

from collections.abc import Sequence
from dataclasses import replace

from requorum.base.errors import Refused
from requorum.base.messages.hint import Hint
from requorum.base.messages.reasons import Reason, with_warnings
from requorum.etcd.versions import minor_of
from requorum.hosts.etcd_programs.binaries import expected_in
from requorum.plans import authentication
from requorum.plans.choices import Exclusions
from requorum.plans.model import Plan, PlanHost, PlanMember
from requorum.survey.evidence.model import Binaries, MemberEvidence, SnapshotEvidence, Survey, Unknown
from requorum.verdict.checks import endings, refusals, versions
from requorum.verdict.cluster import shutdown_record
from requorum.verdict.cluster.identity import member_id
from requorum.verdict.model import Verdict


def new_plan(
    survey: Survey,
    verdict: Verdict,
    run: str,
    bin_dir: str,
    members: tuple[PlanMember, ...],
    exclusions: Exclusions,
) -> Plan:
    """Return a plan with the fields that all kinds of plan share. The caller sets the kind and adds the phases."""
    refusals.require_no_distribution(survey)
    if not bin_dir:
        _require_binaries(members, survey)
    serving = [member for member in members if member.role != "leave fenced" or member.rejoins]
    for member in serving:
        if member.role != "keep" and member.deployment.needs_peers:
            require_every_peer(member, serving)
    cordoned = shutdown_record.uncordon_hint(survey)
    dangers = tuple(finding for finding in verdict.findings if finding.level == "danger")
    plan = Plan(
        run=run,
        made=survey.at,
        cluster=verdict.cluster,
        cluster_id=verdict.cluster_id,
        kind="rebuild",
        summary=verdict.summary,
        proof=verdict.proof,
        tools=bin_dir,
        etcd_version=survey.etcd_version,
        members=members,
        source=None,
        source_on="",
        snapshots=tuple(_location(snapshot) for snapshot in survey.snapshots if _is_supplied_data(snapshot)),
        token="",
        bump=0,
        least_revision=0,
        loss_at_most=0,
        powered_off=exclusions.powered_off,
        phases=(),
        warnings=(),
        dangers=tuple(f"{finding.subject}: {finding.text}" for finding in dangers),
        danger_findings=dangers,
        packed=tuple(_location(snapshot) for snapshot in survey.snapshots if snapshot.packing),
        salvages=bool(survey.salvaged),
        missed_backup=survey.stores.missed,
        downloads=tuple(
            (file.path, file.packing.url) for file in survey.snapshots if file.packing and file.packing.url
        ),
        seen_revision=survey.seen_revision,
        ignored_checks=survey.ignored_checks,
        full=any(is_at_quota(member) for member in survey.members),
        auth_enabled=authentication.user_store(survey).enabled,
        earlier_runs=_earlier_runs(survey),
        hosts=hosts_of(survey),
    )
    warnings = [*_control_plane_warnings(survey), *_restart_warnings(survey, {member.name for member in serving})]
    if cordoned:
        warnings.append(Reason(code="nodes-cordoned", text=cordoned))
    return with_warnings(plan, warnings)


def _location(snapshot: SnapshotEvidence) -> str:
    return f"{snapshot.host}:{snapshot.path}" if snapshot.host else snapshot.path


def _is_supplied_data(snapshot: SnapshotEvidence) -> bool:
    """Return whether the operator supplied a snapshot, and it has a db or a WAL."""
    lacks_db = isinstance(snapshot.db, Unknown) and snapshot.db.code == "absent"
    return not snapshot.found and (snapshot.only_wal or not lacks_db)


def hosts_of(survey: Survey) -> tuple[PlanHost, ...]:
    """Return the hosts that were reached, with their Kubernetes components."""
    return tuple(
        PlanHost(name=host.name, roles=host.roles, address=host.address, services=host.services, pods=host.pods)
        for host in survey.hosts
        if not host.unreachable
    )


def _restart_warnings(survey: Survey, names: set[str]) -> list[Reason]:
    """Warn of each named member that kubelet is likely to stop again after the run."""
    return [
        Reason(
            code="restart-loop",
            subject=member.name,
            text=Hint(f"{member.name} may not stay up until you fix this: {cause.text}; ", cause.advice),
        )
        for member in survey.members
        if member.name in names and (cause := endings.lasting_cause(member))
    ]


def require_every_peer(member: PlanMember, serving: Sequence[PlanMember]) -> None:
    """Raise Refused unless all peers are ``serving``. This is for a start script with automatic disaster recovery."""
    listed = {item.partition("=")[0] for item in member.config.initial_cluster.split(",")}
    if absent := sorted(listed - {other.name for other in serving}):
        raise Refused(
            f"without {', '.join(absent)}, the start script of {member.name} would replace its data with a snapshot",
            code="hazardous-setting",
            hint="turn off automatic disaster recovery: set ETCD_DISASTER_RECOVERY to no in the pods' template, and "
            "then rerun the command",
        )


def planned_member(evidence: MemberEvidence, role: str, why: str, survey: Survey, bin_dir: str, run: str) -> PlanMember:
    """Return the plan entry for a member. Raises Refused if the survey could not determine how it is set up."""
    hint = "fix the reported problem and rerun the command; you can check the fix with `requorum survey`"
    if isinstance(evidence.config, Unknown):
        text = f"{evidence.name}: cannot read the etcd configuration: {evidence.config.unknown}"
        raise Refused(text, code="config-unknown", hint=hint)
    if isinstance(evidence.deployment, Unknown):
        text = f"{evidence.name}: cannot determine how etcd is deployed: {evidence.deployment.unknown}"
        raise Refused(text, code="deployment-unknown", hint=hint)
    if isinstance(evidence.place, Unknown):
        text = f"{evidence.name}: cannot inspect etcd's directories: {evidence.place.unknown}"
        raise Refused(text, code="layout-unknown", hint=hint)
    return PlanMember(
        name=evidence.name,
        host=evidence.host,
        role=role,  # type: ignore[arg-type]
        why=why,
        config=evidence.config,
        deployment=evidence.deployment,
        place=evidence.place,
        was_running=_was_running(evidence),
        member_id=member_id(evidence),
        stopped=evidence.known_process is not None and not evidence.known_process.running,
        tools=_binaries_for(evidence, survey, bin_dir, run),
        bring_tools=evidence.name in _members_without_binaries(survey),
    )


def _binaries_for(evidence: MemberEvidence, survey: Survey, directory: str, run: str) -> Binaries:
    """Return the etcd binaries on the member's host or, if it has none, the paths that the run will copy them to."""
    if evidence.known_tools and not evidence.known_tools.in_container:
        return evidence.known_tools
    assert evidence.known_place
    version = versions.binary_version(evidence, survey)
    if directory and minor_of(version) == minor_of(survey.etcd_version):
        version = survey.etcd_version  # the operator's binaries take precedence over the image's
    if evidence.name in _members_without_binaries(survey):
        directory = f"{evidence.known_place.work}/{run}/tools"
    tools = expected_in(directory, version)
    image_has_etcdutl = evidence.known_tools is not None and bool(evidence.known_tools.etcdutl)
    # A printed command must not name an etcdutl that may not exist.
    return tools if tools.etcdutl == tools.etcdctl or image_has_etcdutl else replace(tools, etcdutl="")


def _members_without_binaries(survey: Survey) -> set[str]:
    return {
        member.name
        for member in survey.members
        if (member.known_tools is None or member.known_tools.in_container)
        and member.known_deployment
        and not member.known_deployment.named.needs_local_binaries
    }


def _was_running(evidence: MemberEvidence) -> bool:
    """Return whether etcd is running or crash-looping, in which case a rollback must start it again."""
    if evidence.known_process and evidence.known_process.running:
        return True
    return evidence.known_deployment is not None and evidence.known_deployment.wanted


def _earlier_runs(survey: Survey) -> tuple[str, ...]:
    scans = [member.known_around for member in survey.members if member.known_around]
    return tuple(sorted({kept.run for scan in scans for kept in scan.runs}))


def is_at_quota(member: MemberEvidence) -> bool:
    """Return whether the member's db has a NOSPACE alarm or has reached its quota."""
    if (db := member.readable_db) is None:
        return False
    quota = member.known_config.quota if member.known_config else 0
    # The size is checked as well, because the alarm may be in a WAL entry that has not been applied to the db.
    return any("NOSPACE" in alarm for alarm in db.alarms) or 0 < quota <= db.total_size


def _require_binaries(members: Sequence[PlanMember], survey: Survey) -> None:
    """Raise Refused, before anything is stopped, if the run could not obtain working etcd binaries.

    Binaries can be copied from another host or extracted from an image, but extraction requires containerd.
    """
    if members and all(member.bring_tools and not member.deployment.image for member in members):
        reasons = [
            f"{member.name}: {member.tools.unknown}" for member in survey.members if isinstance(member.tools, Unknown)
        ]
        version = survey.etcd_version or versions.data_minor(survey.members) or "of the cluster's version"
        raise Refused(
            f"no host has working etcd binaries: {'; '.join(reasons)}",
            code="binaries-missing",
            changed="nothing was changed",
            hint=f"put etcd and etcdctl {version} in a directory on this machine, and rerun the command with "
            "`--etcd-dir DIR`; both are in etcd's release archive, and in Debian's etcd-server and etcd-client packages",
        )
    for member in members:
        deployment = member.deployment
        if member.bring_tools and member.role != "leave fenced" and deployment.image and deployment.sealed_by:
            raise Refused(
                f"{member.host}: the etcd binaries exist only in the image {deployment.image}, and requorum "
                f"cannot extract them using this host's container runtime ({deployment.sealed_by})",
                code="binaries-missing",
                hint="supply etcd binaries of "
                f"{f'version {deployment.version}' if deployment.version else 'the same version'} with "
                "`--etcd-dir DIR`",
            )


def _control_plane_warnings(survey: Survey) -> tuple[Reason, ...]:
    """Return a warning for each control-plane host whose components cannot be stopped and may keep writing to etcd."""
    warnings = [
        Reason(
            code="control-plane-not-stopped",
            subject=host.name,
            text=f"{host.name}: cannot stop the control plane ({host.unreachable or host.fault or host.unmanaged}); "
            "once the cluster is back, restart kube-apiserver, controller-manager and scheduler on this host, or "
            "their caches will stay stale",
        )
        for host in survey.hosts
        if host.unmanaged or ((host.unreachable or host.fault) and "control-plane" in host.roles)
    ]
    return tuple(warnings)
