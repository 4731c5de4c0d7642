"""From a verdict to a plan. The order of the phases is the promise: nothing destructive before everything is known."""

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
    "a db has used up its quota, and etcd refuses every write: once the members serve, their history is compacted, the dbs are "
    "defragmented, and where that is not enough the quota is raised"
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
    """The plan for a verdict, from its best source unless another is named. In the place of members ``without`` which it is to
    be carried out nothing is done; what their disks hold counts.

    ``named``: it was the operator who named the source (the default where there is one). Raises Refused when a safety gate
    forbids it, NoSource when there is nothing to rebuild from.

    Members that a partial rollback holds are rebuilt, never started as they are. ``held`` names that rollback's run once this
    run has taken its fences over.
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
    off = _voters_off(survey, verdict)
    survey = replace(survey, members=tuple(member for member in survey.members if member.name not in without))
    plan = _made(survey, verdict, run, tools, powered_off, source_id, named, off)
    if held:
        text = (
            f"the members are rebuilt with a new cluster id, not started as they are: a member that the rollback of run "
            f"{held} did not reach could otherwise join them with different data"
        )
        plan = replace(plan, summary=f"rebuild from {source_id}")
        plan = add_warnings(plan, Reason(code="rebuilt-after-rollback", text=text))
    left = tuple(
        Reason(
            code="member-excluded",
            subject=member.name,
            text=f"{member.name} takes no part ({member.why}): once it is well again, "
            f"requorum member replace {operand(member.name)} adds it",
        )
        for member in only_read
    )
    return add_warnings(
        replace(
            plan,
            only_read=only_read,
            without_python=_without_python(survey, (*plan.members, *only_read)),
        ),
        *left,
    )


def _voters_off(survey: Survey, verdict: Verdict) -> dict[str, str]:
    """Return the name to print for each voter that was not surveyed. An ID is the last choice: a rebuild changes it."""
    if not verdict.unsurveyed:
        return {}
    known = names.of_survey(survey)
    return {voter: known.label(voter) for voter in verdict.unsurveyed}


def holding_run(deployments: Iterable[Deployment | Unknown]) -> str:
    """Return the run whose partial rollback keeps one of these fenced, or an empty string."""
    runs = (held_by(deployment.fenced_by) for deployment in deployments if not isinstance(deployment, Unknown))
    return next(filter(None, runs), "")


def _without_python(survey: Survey, members: Sequence[PlanMember]) -> tuple[str, ...]:
    """Return the hosts without Python that hold a member or a snapshot."""
    holding = {member.host for member in members} | {snapshot.host for snapshot in survey.snapshots}
    return tuple(host.name for host in survey.hosts if not host.python and host.name in holding)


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
    off: Mapping[str, str],
) -> Plan:
    if verdict.kind == model.START_AS_IS and not source_id:
        return _start_plan(survey, verdict, run, tools, tuple(powered_off), off)
    source = gates.choose(survey, verdict, source_id, powered_off)
    gates.one_disk_each(survey)
    plan = _rebuild_plan(survey, verdict, source, run, tools, tuple(powered_off), off)
    if not (bool(source_id) if named is None else named):
        return plan
    return with_warnings(
        replace(
            plan,
            named=True,
        ),
        (*gates.chosen_against(verdict, source), *reasons_of(plan)),
    )


def _tools(evidence: MemberEvidence, survey: Survey, folder: str, run: str) -> Binaries:
    """etcd's programs for a member: those on its host; where there are none, the folder that they are brought to."""
    if evidence.binaries and not evidence.binaries.in_container:
        return evidence.binaries
    assert evidence.layout
    version = versions.program_of(evidence, survey)
    if folder and minor_of(version) == minor_of(survey.etcd_version):
        version = survey.etcd_version  # those that the operator named are brought, not the image's
    if evidence.name in _without_tools(survey):
        folder = f"{evidence.layout.work}/{run}/tools"
    return Binaries(etcd=f"{folder}/etcd", etcdctl=f"{folder}/etcdctl", etcdutl=f"{folder}/etcdutl", version=version)


def _without_tools(survey: Survey) -> set[str]:
    return {
        member.name
        for member in survey.members
        if (member.binaries is None or member.binaries.in_container)
        and member.known_deployment
        and member.known_deployment.supervised
    }


def planned_member(evidence: MemberEvidence, role: str, why: str, survey: Survey, tools: str, run: str) -> PlanMember:
    """Describe a member for a plan; raises Refused if the survey could not tell how it is set up."""
    hint = "fix the cause, check with requorum survey, then rerun the command"
    if isinstance(evidence.config, Unknown):
        text = f"{evidence.name}: its configuration cannot be read: {evidence.config.unknown}"
        raise Refused(text, code="config-unknown", hint=hint)
    if isinstance(evidence.deployment, Unknown):
        text = f"{evidence.name}: how it is started is not known: {evidence.deployment.unknown}"
        raise Refused(text, code="deployment-unknown", hint=hint)
    if isinstance(evidence.place, Unknown):
        text = f"{evidence.name}: its directories cannot be inspected: {evidence.place.unknown}"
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
    """Whether etcd is to run again after a rollback; a crash loop is found between two tries as well."""
    if evidence.known_process and evidence.known_process.running:
        return True
    return evidence.known_deployment is not None and evidence.known_deployment.wanted


def _start_plan(
    survey: Survey, verdict: Verdict, run: str, tools: str, powered_off: tuple[str, ...], off: Mapping[str, str]
) -> Plan:
    assert verdict.start is not None
    there = {member.name for member in survey.members}
    left = {left.member: left.why for left in verdict.start.left_behind if left.member in there}
    members = tuple(
        planned_member(
            member, "leave fenced" if member.name in left else "start", left.get(member.name, ""), survey, tools, run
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
        for name, why in left.items()
        if name not in rejoins
    )
    warnings += tuple(
        Reason(
            code="member-off",
            subject=voter,
            text=f"{name} is off: replace it when it is back (requorum member replace {operand(name)})",
        )
        for voter, name in off.items()
    )
    starting = [member for member in survey.members if member.name not in left]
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


def seen_warning(seen: int, revision: int) -> Reason:
    """What a run ends with that does not come to a revision which the operator knows to have been served."""
    return Reason(
        code="seen-revision-lost",
        text=f"revision {seen} was served once, and this comes to revision {revision} only: {seen - revision} revisions that no "
        f"surveyed disk shows are lost",
    )


def unproven_warning(unproven: str) -> tuple[Reason, ...]:
    """What a run ends with where nobody can know whether more was lost."""
    return (
        (Reason(code="loss-unproven", text=f"that nothing else was lost is not proven: {unproven}"),)
        if unproven
        else ()
    )


def _least_revision(survey: Survey, source: Source, bump: int) -> int:
    """The revision that a rebuilt cluster surely comes to. One that is raised is raised from the last record that is there: of a
    db that was compacted at its very end that is of an earlier revision."""
    if not source.revision_exact:
        return bump
    if not bump:
        return source.revision
    dbs = [*(member.db for member in survey.members), *(snapshot.db for snapshot in survey.snapshots)]
    last = [db.last_revision for db in dbs if isinstance(db, DbEvidence) and db.path == source.db]
    return min([source.revision, *last]) + bump


def _lost_elsewhere(verdict: Verdict) -> tuple[Reason, ...]:
    """What clients had written to another history than the one that goes on."""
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
    off: Mapping[str, str],
) -> Plan:
    members = tuple(planned_member(member, "restore", "", survey, tools, run) for member in survey.members)
    warnings = [
        Reason(
            code="member-dropped",
            subject=voter,
            text=f"{name} is off and no member of the rebuilt cluster: its old data cannot join it; when it is back, requorum "
            f"member replace {operand(name)} adds it again",
        )
        for voter, name in off.items()
    ]
    if keys := leftovers.v2_keys(survey):
        warnings.append(Reason(code="v2-keys-dropped", text=f"{keys} are not carried over: no db holds them"))
    if auth_enabled := authentication.user_store(survey, source).enabled:
        warnings.append(authentication.RESTART_CLIENTS)
    bump = source.bump
    unproven = source.loss.unproven
    if not source.loss.known and not unproven:
        unproven = source.loss.why[0] if source.loss.why else "the loss cannot be known"
    warnings += unproven_warning(unproven)
    if source.loss.known and source.loss.at_most:
        warnings += _lost_elsewhere(verdict)
    if source.revision < survey.seen_revision:
        warnings.append(seen_warning(survey.seen_revision, source.revision))
    bench = _bench_host(survey, members, source)
    warnings += _upgrades(survey, survey.members)
    if bump and not (survey.etcdutl_can_bump and bench.tools.can_bump):
        bump = 0
        warnings.append(
            Reason(
                code="revision-not-bumped",
                text=f"the revision is not raised with etcd {bench.tools.version} (from 3.5.10 on it is): restart every "
                f"Kubernetes component, kubelets included, or their caches stay wrong",
            )
        )
    plan = new_plan(survey, verdict, run, tools, members, powered_off)
    plan = replace(
        plan,
        kind="rebuild",
        source=source,
        source_on=bench.name,
        auth_enabled=auth_enabled,
        token=f"requorum-{run}",
        bump=bump,
        least_revision=_least_revision(survey, source, bump),
        loss_at_most=source.loss.at_most,
        rolled_back_writes=rolled_back.not_in(survey, source),
        unproven=unproven,
        proof=(*plan.proof, f"its revision is raised by {bump}, so that no client is given one twice")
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
    found = [member.leftovers for member in survey.members if member.leftovers]
    return tuple(sorted({kept.run for one in found for kept in one.runs}))


def _is_full(member: MemberEvidence) -> bool:
    """Whether a db has used up its quota. The alarm itself may stand in the log alone."""
    if member.readable_db is None:
        return False
    quota = member.known_config.quota if member.known_config else 0
    return any("NOSPACE" in alarm for alarm in member.readable_db.alarms) or 0 < quota <= member.readable_db.total_size


def _gate_programs(members: Sequence[PlanMember], survey: Survey) -> None:
    """What is in an image only can be taken out with containerd only, and programs that hang or are nowhere can be brought to
    nobody: better said before anything is stopped."""
    if members and all(member.bring_tools and not member.deployment.image for member in members):
        why = [
            f"{member.name}: {member.tools.unknown}" for member in survey.members if isinstance(member.tools, Unknown)
        ]
        raise Refused(
            f"no host has programs of etcd that run: {'; '.join(why)}",
            code="binaries-missing",
            changed="nothing was changed",
            hint=f"bring those of etcd {survey.etcd_version} along: --etcd-dir DIR",
        )
    for member in members:
        inside = member.deployment
        if member.bring_tools and member.role != "leave fenced" and inside.image and inside.sealed_by:
            raise Refused(
                f"{member.host}: etcd's programs are in the image {inside.image} alone, and requorum cannot take them out with "
                f"the runtime at {inside.sealed_by}",
                code="binaries-missing",
                hint=f"bring the programs of etcd {inside.version or 'of that version'} along: --etcd-dir DIR",
            )


def _left_alone(survey: Survey) -> tuple[Reason, ...]:
    """Hosts on which something that writes to etcd may run on, because it could not be stopped."""
    silent = [
        Reason(
            code="control-plane-not-stopped",
            subject=host.name,
            text=f"{host.name}: what runs there is not stopped ({host.unreachable or host.fault}): restart its kube-apiserver, "
            f"controller-manager and scheduler once the cluster is back, or what they remember stays wrong",
        )
        for host in survey.hosts
        if (host.unreachable or host.fault) and "control-plane" in host.roles
    ]
    return tuple(silent)


def _bench_host(survey: Survey, members: Sequence[PlanMember], source: Source) -> PlanMember:
    """The member on whose host the source is opened: where it lies, or where most room is. A host with Python is preferred.
    In the middle of an upgrade it takes the older programs: what the newer ones restore, the older ones cannot open."""
    bare = {host.name for host in survey.hosts if not host.python}
    data = versions.data_minor([member for member in survey.members if member.name == source.member])
    minors = {member.tools.minor for member in members}
    minor = data if data and data in minors else min(minors, key=numbers)
    fitting = [member for member in members if member.tools.minor == minor]
    able = [member for member in fitting if member.host not in bare] or fitting
    return next((member for member in able if member.name == source.member), _roomiest(able, source.host))


def _roomiest(members: Sequence[PlanMember], host: str) -> PlanMember:
    """Where a snapshot is opened that no member owns: on the host where it lies, else where most room is."""
    return next(
        (member for member in members if member.host == host), max(members, key=lambda member: member.place.free)
    )


def bring(plan: Plan) -> tuple[PlanMember, ...]:
    """The members whose hosts lack etcd's programs."""
    return tuple(member for member in plan.started if member.bring_tools)


def with_images(plan: Plan) -> tuple[PlanHost, ...]:
    """The hosts on which static pods are fenced."""
    return tuple(host for host in plan.hosts if images_of(plan, host))


def _hosts(plan: Plan) -> tuple[PlanHost, ...]:
    return tuple(host for host in plan.hosts if host.services or host.pods)


def _all(plan: Plan) -> tuple[PlanMember, ...]:
    return plan.members


def _together(plan: Plan) -> tuple[None, ...]:
    """One step for all members but the one where the source lies; none where that is the only one."""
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
    """The plan with the phases of an outline."""
    phases: list[Phase] = []
    for title, kind, who in outline:
        number = len(phases) + 1
        targets: tuple[PlanMember | PlanHost | None, ...] = who(plan) if callable(who) else (None,)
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
"""The phases of a plan: what each is called, the kind of its steps, and who has one."""

START: Outline = [
    ("lock every member", "lock", _all),
    ("pin the pods' images, so that kubelet does not delete them", "pin images", with_images),
    ("stop what writes to etcd", "stop services", _hosts),
    ("fence etcd, so that nothing can start it, and stop what runs", "fence", _all),
    ("bring etcd's programs where they are missing", "bring tools", bring),
    ("look again: read every disk in full, decide again", "look again", None),
    ("copy logs and dbs aside", "copy aside", _starting),
    ("preflight", "preflight", _starting),
    ("the last question: nothing has been moved yet", "the operator's word", None),
    ("configure a bare majority with the highest log: state existing, fence lifted", "configure", _first),
    ("start it", "start", _first),
    ("wait until it has a leader: nobody with a lower log can be elected", "wait for a leader", None),
    ("configure the rest", "configure", _rest),
    ("start the rest", "start", _rest),
    ("prove", "prove", None),
    ("save a snapshot of what was proven", "save snapshot", None),
    ("bring the rest back", "start services", _hosts),
    ("wait until the snapshot is whole", "finish snapshot", None),
    ("give those back whose disks are damaged: set aside, and joined anew from the others", "join anew", _damaged),
    ("unpin the images", "unpin images", with_images),
    ("unlock", "unlock", _all),
]

REBUILD: Outline = [
    ("lock every member", "lock", _all),
    ("pin the pods' images, so that kubelet does not delete them", "pin images", with_images),
    ("stop what writes to etcd", "stop services", _hosts),
    ("fence etcd, so that nothing can start it, and stop what runs", "fence", _all),
    ("bring etcd's programs where they are missing", "bring tools", bring),
    ("look again: read every disk in full, decide again", "look again", None),
    ("build the source and open it in a throwaway etcd", "build source", _source_host),
    ("restore it there beside the old data; elsewhere make the members' own logs", "restore beside", _starting),
    ("ship the restored db to every member at once, the same bytes", "ship", _together),
    ("preflight", "preflight", _starting),
    ("the last question: nothing has been moved yet", "the operator's word", None),
    ("set the old data aside", "set aside", _starting),
    ("move the restored data in", "move in", _starting),
    ("configure: new token, state existing, fence lifted", "configure", _starting),
    ("start", "start", _starting),
    ("prove", "prove", None),
    ("save a snapshot of what was proven", "save snapshot", None),
    ("bring the rest back", "start services", _hosts),
    ("wait until the snapshot is whole", "finish snapshot", None),
    ("unpin the images", "unpin images", with_images),
    ("unlock", "unlock", _all),
]
