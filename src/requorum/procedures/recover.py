"""Plan a recovery, which either starts the members as is or rebuilds them from a source."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace

from requorum.errors import Refused
from requorum.etcd.versions import minor_of, numbers
from requorum.evidence.model import (
    Binaries,
    DbEvidence,
    Deployment,
    MemberEvidence,
    Survey,
    Unknown,
    held_by,
)
from requorum.procedures import authentication, gates, names, rejoining
from requorum.procedures.model import Phase, Plan, PlanHost, PlanMember, Step, StepKind, images_of
from requorum.reasons import Reason, add_warnings, reasons_of, with_warnings
from requorum.shellwords import operand
from requorum.verdict import model
from requorum.verdict.checks import leftovers, versions
from requorum.verdict.cluster import shutdown_record
from requorum.verdict.cluster.identity import identities, member_id
from requorum.verdict.explain import rolled_back
from requorum.verdict.loss.quorum_proof import start_loss
from requorum.verdict.model import Source, Verdict

FULL = (
    "a db has reached its quota, so etcd rejects all writes; once the members are serving, requorum compacts "
    "and defragments their dbs, and raises the quota if that is not enough"
)


@leftovers.half_done_first
def make_plan(
    survey: Survey,
    verdict: Verdict,
    *,
    run: str,
    tools: str,
    powered_off: Sequence[str] = (),
    without: Sequence[str] = (),
    source_id: str = "",
    named: bool | None = None,
    held: str = "",
) -> Plan:
    """Return the recovery plan for a verdict.

    - ``source_id``: the source to rebuild from, instead of following the verdict.
    - ``named``: whether the operator chose that source. Defaults to True if ``source_id`` is given.
    - ``without``: members that the run must not touch. Their disks still count as evidence.
    - ``holding_run_id``: a partly rolled-back run whose fences this run has taken over. Members that a partial rollback
      left fenced are always rebuilt, never started as is.

    Raises Refused if a safety check fails, and NoSource if there is nothing to rebuild from.
    """
    held = held or holding_run(member.deployment for member in survey.members)
    held = held if verdict.kind == model.START_AS_IS else ""
    if held and not source_id:
        gates.pass_all(survey, replace(verdict, kind=model.REBUILD), powered_off, without=without)
        source_id, named = gates.choose(survey, verdict, "", powered_off).id, False
    gates.pass_all(survey, verdict, powered_off, source_id, without)
    only_read = tuple(
        planned_member(member, "leave fenced", _why_out(member), survey, tools, run)
        for member in survey.members
        if member.name in without
    )
    unsurveyed = _voters_off(survey, verdict)
    survey = replace(survey, members=tuple(member for member in survey.members if member.name not in without))
    plan = _made(survey, verdict, run, tools, powered_off, source_id, named, unsurveyed)
    if held:
        text = (
            "the recovery rebuilds the members with a new cluster ID instead of starting them as is: otherwise "
            f"a member that the rollback of run {held} did not reach could join them with different data"
        )
        plan = replace(plan, summary=f"rebuild from {source_id}")
        plan = add_warnings(plan, Reason(code="rebuilt-after-rollback", text=text))
    exclusions = tuple(
        Reason(
            code="member-excluded",
            subject=member.name,
            text=f"{member.name} is excluded from the recovery ({member.why}); once it is repaired, run "
            f"`requorum member replace {operand(member.name)}` to add it back",
        )
        for member in only_read
    )
    plan = replace(plan, only_read=only_read, without_python=_without_python(survey, (*plan.members, *only_read)))
    return add_warnings(plan, *exclusions)


def _voters_off(survey: Survey, verdict: Verdict) -> dict[str, str]:
    """Map each unsurveyed voter to a display name. A member ID is the last resort, because a rebuild changes it."""
    if not verdict.unsurveyed:
        return {}
    cluster_names = names.of_survey(survey)
    return {voter: cluster_names.label(voter) for voter in verdict.unsurveyed}


def holding_run(deployments: Iterable[Deployment | Unknown]) -> str:
    """Return the run whose partial rollback left any of ``deployments`` fenced, or an empty string."""
    runs = (held_by(deployment.fenced_by) for deployment in deployments if not isinstance(deployment, Unknown))
    return next(filter(None, runs), "")


def _without_python(survey: Survey, members: Sequence[PlanMember]) -> tuple[str, ...]:
    """Return the hosts that have a member or a snapshot but no Python."""
    data_hosts = {member.host for member in members} | {snapshot.host for snapshot in survey.snapshots}
    return tuple(host.name for host in survey.hosts if not host.python and host.name in data_hosts)


def _why_out(member: MemberEvidence) -> str:
    return member.layout.obstacle if member.layout else ""


def _made(
    survey: Survey,
    verdict: Verdict,
    run: str,
    tools: str,
    powered_off: Sequence[str],
    source_id: str,
    named: bool | None,
    unsurveyed: Mapping[str, str],
) -> Plan:
    if verdict.kind == model.START_AS_IS and not source_id:
        return _start_plan(survey, verdict, run, tools, tuple(powered_off), unsurveyed)
    source = gates.choose(survey, verdict, source_id, powered_off)
    gates.one_disk_each(survey)
    plan = _rebuild_plan(survey, verdict, source, run, tools, tuple(powered_off), unsurveyed)
    if not (bool(source_id) if named is None else named):
        return plan
    return with_warnings(replace(plan, named=True), (*gates.chosen_against(verdict, source), *reasons_of(plan)))


def _tools(evidence: MemberEvidence, survey: Survey, directory: str, run: str) -> Binaries:
    """Return the etcd binaries on the member's host or, if it has none, the paths at which the run supplies them."""
    if evidence.binaries and not evidence.binaries.in_container:
        return evidence.binaries
    assert evidence.layout
    version = versions.program_of(evidence, survey)
    if directory and minor_of(version) == minor_of(survey.etcd_version):
        version = survey.etcd_version  # the operator's binaries take precedence over the image's
    if evidence.name in _without_tools(survey):
        directory = f"{evidence.layout.work}/{run}/tools"
    return Binaries(
        etcd=f"{directory}/etcd", etcdctl=f"{directory}/etcdctl", etcdutl=f"{directory}/etcdutl", version=version
    )


def _without_tools(survey: Survey) -> set[str]:
    return {
        member.name
        for member in survey.members
        if (member.binaries is None or member.binaries.in_container)
        and member.known_deployment
        and member.known_deployment.supervised
    }


def planned_member(evidence: MemberEvidence, role: str, why: str, survey: Survey, tools: str, run: str) -> PlanMember:
    """Return the plan entry for a member. Raises Refused if the survey could not determine how it is set up."""
    hint = "fix the cause, run `requorum survey` to check the fix, then rerun the command"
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
        tools=_tools(evidence, survey, tools, run),
        bring_tools=evidence.name in _without_tools(survey),
    )


def _was_running(evidence: MemberEvidence) -> bool:
    """Return whether a rollback should restart etcd. A crash-looping etcd counts as running, even between restarts."""
    if evidence.known_process and evidence.known_process.running:
        return True
    return evidence.known_deployment is not None and evidence.known_deployment.wanted


def _start_plan(
    survey: Survey, verdict: Verdict, run: str, tools: str, powered_off: tuple[str, ...], unsurveyed: Mapping[str, str]
) -> Plan:
    assert verdict.start is not None
    surveyed = {member.name for member in survey.members}
    fenced = {entry.member: entry.why for entry in verdict.start.left_behind if entry.member in surveyed}
    members = tuple(
        planned_member(
            member,
            "leave fenced" if member.name in fenced else "start",
            fenced.get(member.name, ""),
            survey,
            tools,
            run,
        )
        for member in survey.members
    )
    moved = identities(survey).moved
    rejoins = rejoining.ids(survey, verdict.start)
    members = tuple(
        replace(member, moved=member.name in moved, rejoins=rejoins.get(member.name, 0)) for member in members
    )
    warnings = tuple(
        Reason(code="member-stays-fenced", subject=name, text=f"{name} stays fenced until it is replaced: {why}")
        for name, why in fenced.items()
        if name not in rejoins
    )
    warnings += tuple(
        Reason(
            code="member-off",
            subject=voter,
            text=f"{name} is powered off; when its host is back, run `requorum member replace {operand(name)}` "
            "to replace it",
        )
        for voter, name in unsurveyed.items()
    )
    starting = [member for member in survey.members if member.name not in fenced]
    warnings += _upgrades(survey, starting)
    unproven = verdict.basis.unproven if verdict.basis else ""
    warnings += unproven_warning(unproven)
    warnings += _lost_elsewhere(verdict)
    plan = new_plan(survey, verdict, run, tools, members, powered_off)
    plan = replace(
        plan,
        kind="start as is",
        first=verdict.start.first,
        spares=verdict.start.spares,
        highest=verdict.start.highest,
        least_revision=verdict.start.revision,
        loss_at_most=start_loss(verdict.basis).at_most,
        rolled_back_writes=rolled_back.not_in(survey, None),
        unproven=unproven,
    )
    return with_phases(add_warnings(plan, *warnings), START)


def _upgrades(survey: Survey, members: Sequence[MemberEvidence]) -> tuple[Reason, ...]:
    return tuple(
        Reason(code="minor-upgrade", subject=finding.subject, text=f"{finding.subject}: {finding.text}")
        for finding in versions.upgrades(survey, members)
    )


def seen_warning(seen_revision: int, revision: int) -> Reason:
    """Return the warning for a recovery that ends at ``revision``, below a revision known to have been served."""
    return Reason(
        code="seen-revision-lost",
        text=f"{seen_revision - revision} revisions are lost and are on no surveyed disk: the cluster once served "
        f"revision {seen_revision}, but the recovery reaches only revision {revision}",
    )


def unproven_warning(unproven: str) -> tuple[Reason, ...]:
    """Return a warning that the loss is not proven, or no warning if the reason ``unproven`` is empty."""
    return (
        (
            Reason(
                code="loss-unproven",
                text=f"the reported loss is not proven, so more writes may have been lost: {unproven}",
            ),
        )
        if unproven
        else ()
    )


def _least_revision(survey: Survey, source: Source, bump: int) -> int:
    """Return the minimum revision that the rebuilt cluster is guaranteed to reach.

    A bump is added to the revision of the db's last record. That can be lower than the db's own revision if the db was
    compacted at its latest revision.
    """
    if not source.revision_exact:
        return bump
    if not bump:
        return source.revision
    dbs = [*(member.db for member in survey.members), *(snapshot.db for snapshot in survey.snapshots)]
    last = [db.last_revision for db in dbs if isinstance(db, DbEvidence) and db.path == source.db]
    return min([source.revision, *last]) + bump


def _lost_elsewhere(verdict: Verdict) -> tuple[Reason, ...]:
    """Return warnings for the writes that exist only on a timeline that the recovery discards."""
    return tuple(
        Reason(code="divergent-writes-lost", text=f"lost: {text}")
        for text in (verdict.basis.elsewhere if verdict.basis else ())
    )


def _rebuild_plan(
    survey: Survey,
    verdict: Verdict,
    source: Source,
    run: str,
    tools: str,
    powered_off: tuple[str, ...],
    unsurveyed: Mapping[str, str],
) -> Plan:
    members = tuple(planned_member(member, "restore", "", survey, tools, run) for member in survey.members)
    warnings = [
        Reason(
            code="member-dropped",
            subject=voter,
            text=f"{name} is powered off and is not part of the rebuilt cluster, which it cannot join with its "
            f"old data; when its host is back, run `requorum member replace {operand(name)}` to add it",
        )
        for voter, name in unsurveyed.items()
    ]
    if keys := leftovers.v2_keys(survey):
        warnings.append(
            Reason(code="v2-keys-dropped", text=f"the rebuild drops {keys}, because v2 keys are not stored in the db")
        )
    if auth_enabled := authentication.user_store(survey, source).enabled:
        warnings.append(authentication.RESTART_CLIENTS)
    bump = source.bump
    unproven = source.loss.unproven
    if not source.loss.known and not unproven:
        unproven = source.loss.why[0] if source.loss.why else "the loss is unknown"
    warnings += unproven_warning(unproven)
    if source.loss.known and source.loss.at_most:
        warnings += _lost_elsewhere(verdict)
    if source.revision < survey.seen_revision:
        warnings.append(seen_warning(survey.seen_revision, source.revision))
    builder = _bench_host(survey, members, source)
    warnings += _upgrades(survey, survey.members)
    if bump and not (survey.etcdutl_can_bump and builder.tools.can_bump):
        bump = 0
        warnings.append(
            Reason(
                code="revision-not-bumped",
                text=f"etcd {builder.tools.version} cannot bump the revision (3.5.10 or later can); restart every "
                "Kubernetes component, including the kubelets, or their caches will stay stale",
            )
        )
    plan = new_plan(survey, verdict, run, tools, members, powered_off)
    plan = replace(
        plan,
        kind="rebuild",
        source=source,
        source_on=builder.name,
        auth_enabled=auth_enabled,
        token=f"requorum-{run}",
        bump=bump,
        least_revision=_least_revision(survey, source, bump),
        loss_at_most=source.loss.at_most,
        rolled_back_writes=rolled_back.not_in(survey, source),
        unproven=unproven,
        proof=(*plan.proof, f"the revision is bumped by {bump}, so that clients never see a revision reused")
        if bump
        else plan.proof,
    )
    return with_phases(add_warnings(plan, *warnings), REBUILD)


def new_plan(
    survey: Survey,
    verdict: Verdict,
    run: str,
    tools: str,
    members: tuple[PlanMember, ...],
    powered_off: tuple[str, ...],
) -> Plan:
    """Return a plan with the fields that all kinds of plan share. The caller sets the kind and adds the phases."""
    if not tools:
        _gate_programs(members, survey)
    cordoned = shutdown_record.left_cordoned(survey)
    dangers = tuple(finding for finding in verdict.findings if finding.level == "danger")
    plan = Plan(
        run=run,
        made=survey.at,
        cluster=verdict.cluster,
        cluster_id=verdict.cluster_id,
        kind="rebuild",
        summary=verdict.summary,
        proof=verdict.proof,
        tools=tools,
        etcd_version=survey.etcd_version,
        members=members,
        source=None,
        source_on="",
        snapshots=tuple(
            f"{snapshot.host}:{snapshot.path}" if snapshot.host else snapshot.path
            for snapshot in survey.snapshots
            if not snapshot.found
        ),
        token="",
        bump=0,
        least_revision=0,
        loss_at_most=0,
        powered_off=powered_off,
        phases=(),
        warnings=(),
        dangers=tuple(f"{finding.subject}: {finding.text}" for finding in dangers),
        danger_findings=dangers,
        seen_revision=survey.seen_revision,
        full=any(_is_full(member) for member in survey.members),
        auth_enabled=authentication.user_store(survey).enabled,
        earlier_runs=_runs_kept(survey),
        hosts=tuple(
            PlanHost(name=host.name, roles=host.roles, address=host.address, services=host.services, pods=host.pods)
            for host in survey.hosts
            if not host.unreachable
        ),
    )
    return with_warnings(
        plan, (*_left_alone(survey), *([Reason(code="nodes-cordoned", text=cordoned)] if cordoned else []))
    )


def _runs_kept(survey: Survey) -> tuple[str, ...]:
    scans = [member.leftovers for member in survey.members if member.leftovers]
    return tuple(sorted({kept.run for scan in scans for kept in scan.runs}))


def _is_full(member: MemberEvidence) -> bool:
    """Return whether the member's db has reached its quota. The size is checked too: the alarm may be only in the WAL."""
    if member.readable_db is None:
        return False
    quota = member.known_config.quota if member.known_config else 0
    return any("NOSPACE" in alarm for alarm in member.readable_db.alarms) or 0 < quota <= member.readable_db.total_size


def _gate_programs(members: Sequence[PlanMember], survey: Survey) -> None:
    """Raise Refused, before anything is stopped, if the run could not obtain working etcd binaries.

    Binaries can be copied from another host or extracted from an image, but extraction requires containerd.
    """
    if members and all(member.bring_tools and not member.deployment.image for member in members):
        reasons = [
            f"{member.name}: {member.tools.unknown}" for member in survey.members if isinstance(member.tools, Unknown)
        ]
        raise Refused(
            f"no host has working etcd binaries: {'; '.join(reasons)}",
            code="binaries-missing",
            changed="nothing was changed",
            hint=f"supply the binaries of etcd {survey.etcd_version} with `--etcd-dir DIR`",
        )
    for member in members:
        deployment = member.deployment
        if member.bring_tools and member.role != "leave fenced" and deployment.image and deployment.sealed_by:
            raise Refused(
                f"{member.host}: the etcd binaries exist only in the image {deployment.image}, and requorum cannot "
                f"extract them with the container runtime at {deployment.sealed_by}",
                code="binaries-missing",
                hint="supply etcd binaries of "
                f"{f'version {deployment.version}' if deployment.version else 'the same version'} with "
                "`--etcd-dir DIR`",
            )


def _left_alone(survey: Survey) -> tuple[Reason, ...]:
    """Return a warning for each control-plane host whose components cannot be stopped and may keep writing to etcd."""
    warnings = [
        Reason(
            code="control-plane-not-stopped",
            subject=host.name,
            text=f"{host.name}: cannot stop the control plane ({host.unreachable or host.fault}); once the "
            "cluster is back, restart kube-apiserver, controller-manager and scheduler on this host, or "
            "their caches will stay stale",
        )
        for host in survey.hosts
        if (host.unreachable or host.fault) and "control-plane" in host.roles
    ]
    return tuple(warnings)


def _bench_host(survey: Survey, members: Sequence[PlanMember], source: Source) -> PlanMember:
    """Choose the member on whose host the source is built.

    Prefer a host with Python, then the host that has the source, then the most free space. During an upgrade, use the
    data's minor version or else the oldest one, because older binaries cannot open a db that newer ones restored.
    """
    without_python = {host.name for host in survey.hosts if not host.python}
    data_minor = versions.data_minor([member for member in survey.members if member.name == source.member])
    minors = {member.tools.minor for member in members}
    minor = data_minor if data_minor and data_minor in minors else min(minors, key=numbers)
    compatible = [member for member in members if member.tools.minor == minor]
    candidates = [member for member in compatible if member.host not in without_python] or compatible
    return next((member for member in candidates if member.name == source.member), _roomiest(candidates, source.host))


def _roomiest(members: Sequence[PlanMember], host: str) -> PlanMember:
    """Return the member on ``host`` if there is one, otherwise the member with the most free space."""
    return next(
        (member for member in members if member.host == host), max(members, key=lambda member: member.place.free)
    )


def bring(plan: Plan) -> tuple[PlanMember, ...]:
    """Return the members that the plan starts or keeps running and whose hosts lack etcd binaries."""
    return tuple(member for member in plan.started if member.bring_tools)


def with_images(plan: Plan) -> tuple[PlanHost, ...]:
    """Return the hosts on which the run fences static pods."""
    return tuple(host for host in plan.hosts if images_of(plan, host))


def _hosts(plan: Plan) -> tuple[PlanHost, ...]:
    return tuple(host for host in plan.hosts if host.services or host.pods)


def _all(plan: Plan) -> tuple[PlanMember, ...]:
    return plan.members


def _together(plan: Plan) -> tuple[None, ...]:
    """Select one cluster-wide step if the plan starts several members, otherwise no step."""
    return (None,) if len(plan.started) > 1 else ()


def _starting(plan: Plan) -> tuple[PlanMember, ...]:
    return plan.started


def _damaged(plan: Plan) -> tuple[PlanMember, ...]:
    return tuple(member for member in plan.members if member.rejoins)


def _first(plan: Plan) -> tuple[PlanMember, ...]:
    return tuple(member for member in plan.started if member.name in plan.first)


def _rest(plan: Plan) -> tuple[PlanMember, ...]:
    return tuple(member for member in plan.started if member.name not in plan.first)


def _source_host(plan: Plan) -> tuple[PlanMember, ...]:
    return (plan.member(plan.source_on),)


def with_phases(plan: Plan, outline: "Outline") -> Plan:
    """Return the plan with phases generated from ``outline``. Phases without steps are omitted."""
    phases: list[Phase] = []
    for title, kind, select in outline:
        number = len(phases) + 1
        targets: tuple[PlanMember | PlanHost | None, ...] = select(plan) if callable(select) else (None,)
        steps = tuple(
            Step(
                id=f"{number:02}-{kind.replace(' ', '-')}" + (f"/{target.name}" if target else ""),
                kind=kind,
                member=target.name if isinstance(target, PlanMember) else "",
                host=target.name if isinstance(target, PlanHost) else "",
            )
            for target in targets
        )
        if steps:
            phases.append(Phase(title=title, steps=steps))
    return replace(plan, phases=tuple(phases))


Outline = Sequence[tuple[str, StepKind, object]]
"""A template for a plan's phases, as (title, step kind, selector) rows.

The selector returns the members or hosts that get a step. None stands for a single cluster-wide step.
"""

START: Outline = [
    ("lock every member", "lock", _all),
    ("pin the static pod images so that kubelet does not delete them", "pin images", with_images),
    ("stop the services that write to etcd", "stop services", _hosts),
    ("stop etcd and fence it so that it cannot restart", "fence", _all),
    ("copy etcd binaries to the hosts that lack them", "bring tools", bring),
    ("re-survey every disk in full and recheck the verdict", "look again", None),
    ("back up the WALs and dbs", "copy aside", _starting),
    ("run preflight checks", "preflight", _starting),
    ("get final confirmation (no data has been moved yet)", "the operator's word", None),
    ("configure and unfence a quorum with the most up-to-date WAL", "configure", _first),
    ("start the initial quorum", "start", _first),
    ("wait for the initial quorum to elect an up-to-date leader", "wait for a leader", None),
    ("configure and unfence the remaining members", "configure", _rest),
    ("start the remaining members", "start", _rest),
    ("verify the cluster", "prove", None),
    ("start saving a snapshot of the verified data", "save snapshot", None),
    ("restart the stopped services", "start services", _hosts),
    ("wait for the snapshot to finish", "finish snapshot", None),
    ("set damaged members' data aside and resync them from the cluster", "join anew", _damaged),
    ("unpin the images", "unpin images", with_images),
    ("release the locks", "unlock", _all),
]

REBUILD: Outline = [
    ("lock every member", "lock", _all),
    ("pin the static pod images so that kubelet does not delete them", "pin images", with_images),
    ("stop the services that write to etcd", "stop services", _hosts),
    ("stop etcd and fence it so that it cannot restart", "fence", _all),
    ("copy etcd binaries to the hosts that lack them", "bring tools", bring),
    ("re-survey every disk in full and recheck the verdict", "look again", None),
    ("build a snapshot from the source and test it in a temporary etcd", "build source", _source_host),
    ("stage a new data dir next to each member's old data", "restore beside", _starting),
    ("copy the restored db to the other members", "ship", _together),
    ("run preflight checks", "preflight", _starting),
    ("get final confirmation (no data has been moved yet)", "the operator's word", None),
    ("set the old data aside", "set aside", _starting),
    ("move the restored data into place", "move in", _starting),
    ("configure the new cluster token and lift the fences", "configure", _starting),
    ("start etcd", "start", _starting),
    ("verify the cluster", "prove", None),
    ("start saving a snapshot of the verified data", "save snapshot", None),
    ("restart the stopped services", "start services", _hosts),
    ("wait for the snapshot to finish", "finish snapshot", None),
    ("unpin the images", "unpin images", with_images),
    ("release the locks", "unlock", _all),
]
