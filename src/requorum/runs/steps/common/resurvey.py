"""Read every disk in full after fencing, when the data can no longer change, and update the recovery plan to match.

If the updated plan is worse than the approved one, for example because it loses more writes, the operator must confirm
it before any data is moved. A non-interactive run stops instead.
"""

from collections.abc import Collection, Sequence
from dataclasses import replace
from pathlib import Path

from requorum.base import interfaces
from requorum.base.errors import Refused, RequorumError, Unreachable
from requorum.base.messages.hint import Hint
from requorum.base.messages.reasons import reasons_of, with_warnings
from requorum.base.messages.suggestion import suggest
from requorum.base.shell.shellwords import Line, comment, line, repeated
from requorum.deployments import rereading
from requorum.hosts.connection import Connections
from requorum.hosts.etcd_programs.binaries import Binaries
from requorum.hosts.location import origin_of
from requorum.inventory.inventory import Host, Inventory
from requorum.plans import discarded, effective_plan, gates, key_files, leased_keys, names, obstacles, restore
from requorum.plans.choices import Exclusions
from requorum.plans.effective_plan import Decision, ResurveyResult
from requorum.plans.model import Plan, Restore, stages_early, suppliers_of
from requorum.plans.obstacles import Obstructed
from requorum.plans.recover import holding_run, make_plan
from requorum.plans.regressions import find_regressions
from requorum.plans.route import Route
from requorum.plans.skip_host import skip_hosts
from requorum.runs.state import own_restores
from requorum.runs.steps.restore import build_snapshot
from requorum.runs.support import lease_check, lost_writes, mirrors, rewind, staged_early
from requorum.runs.support.context import Context
from requorum.runs.support.salvaged import with_salvaged_dbs
from requorum.runs.support.step_type import StepType
from requorum.survey import gather
from requorum.survey.compare import pairwise
from requorum.survey.datafiles.files import DataFiles, files_of
from requorum.survey.evidence.lineage import Lineage
from requorum.survey.evidence.model import MemberEvidence, Survey
from requorum.survey.evidence.store_search import StoreSearch
from requorum.verdict import model
from requorum.verdict.decide import decide
from requorum.verdict.model import Source, Verdict
from requorum.verdict.start_checks import RECORDED_REVISION


def runbook_lines(plan: Plan, _: None) -> tuple[Line, ...]:
    copies = (comment(note),) if (note := mirrors.note(plan)) else ()
    return (
        comment("read every disk again in full and check that the verdict is unchanged"),
        *copies,
        line("requorum", "survey", "--verify"),
    )


def do(context: Context, _: None) -> ResurveyResult:
    """Survey the fenced members' disks again, and return the resulting updates to the plan.

    Raises Refused if recovery is no longer possible. With ``--yes``, also raises Refused if the updated plan is worse
    than the approved one, because the operator cannot be asked.
    """
    agreed = skip_hosts(context.journal.agreed, context.journal.left_out)
    files = mirrors.survey_files(context)
    survey = survey_again(agreed, context.connections, context.local_binaries, files)
    require_reachable(survey)
    verdict = decide_again(agreed, survey)
    changed = f"etcd is fenced on {', '.join(member.name for member in context.members)}; no member's data was changed"
    changed += "; certificates and keys from the backup are in place" if agreed.key_files else ""
    hint = _way_out(agreed, survey, verdict, context.journal.left_out)
    try:
        current = updated_plan(context, agreed, survey, verdict, files)
        if context.check_resurvey:
            context.check_resurvey(survey, current)
    except Obstructed as err:  # some checks, such as that of the ports, can be made only while etcd is stopped
        rollback = Hint("run ", suggest("rollback", agreed.run), " to lift the fences, and start over")
        resume = Hint(err.fixes, _parked_note(context, verdict), "; then run ", suggest("resume", agreed.run).blocked())
        hint = Hint(resume, ". Otherwise, ", rollback, f"; {err.ways_past}")
        if agreed.restore and agreed.restore.serving:
            again = staged_early.start_again(agreed)
            hint = Hint(again, f", and start over; {err.ways_past}. To continue this run instead, ", resume)
        raise Refused(err.message, code=err.code, changed=changed, hint=hint) from err
    except RequorumError as err:
        raise Refused(
            f"{'the restore cannot continue' if agreed.restore else 'the disks no longer match the plan'}: {err.message}",
            code="plan-outdated",
            changed=changed,
            hint=hint,
        ) from err
    current = lost_writes.add_to(current, survey, files, agreed)
    current = lease_check.add_to(current, survey, verdict, files, agreed)
    return ResurveyResult(
        verdict=verdict.kind,
        summary=verdict.summary,
        source=current.source,
        least_revision=current.least_revision,
        decision=require_acceptable(agreed, current, verdict, yes=context.yes, changed=changed, hint=hint),
    )


def updated_plan(
    context: Context, agreed: Plan, survey: Survey, verdict: Verdict, files: DataFiles, *, fenced: bool = True
) -> Plan:
    """Return the plan that continues ``agreed`` after ``survey``. Raises RequorumError if there is none.

    Without ``fenced``, the members may still be serving.
    """
    lineage, route = _retrace(agreed, survey, verdict, files, resumed=not context.fresh, fenced=fenced)
    current = replan(agreed, survey, verdict, lineage, route, fenced=fenced)
    current = _keep_builder(context, staged_early.with_saved_db(agreed, current))
    _require_same_salvage(context, current)
    if current.restore and (revision := revision_of_original(agreed, files)):
        return replace(current, restore=replace(current.restore, other_revision=revision))
    return current


def revision_of_original(plan: Plan, files: DataFiles) -> int:
    """Return the highest revision that the stores now have of the cluster that a move replaces, or 0."""
    if not (plan.restore and plan.restore.purpose == "move" and plan.restore.other_timeline and plan.stores):
        return 0
    return interfaces.stores.StoredBackups(plan.stores, files, refresh=True).whole.revision_of(
        plan.restore.other_timeline
    )


def require_acceptable(
    agreed: Plan, current: Plan, verdict: Verdict, *, yes: bool, changed: str, hint: Hint
) -> Decision:
    """Return the decision to follow ``current`` in place of the ``agreed`` plan.

    Raises Refused, with ``changed`` and by default with ``hint``, if the run cannot follow it. With ``yes``, nobody can
    confirm a worse plan, so that is refused too.
    """
    if leased_keys.cannot_drop(current) and (kept := leased_keys.kept_source(current, verdict)):
        hint = leased_keys.start_over(agreed, kept.id)
        raise Refused(leased_keys.CANNOT_DROP, code="drop-needs-rebuild", changed=changed, hint=hint)
    if leased_keys.regressions(agreed, current):
        hint = leased_keys.start_over(agreed)
    regressions = find_regressions(agreed, current)
    decision = effective_plan.make_decision(agreed, current, regressions, reference_members(verdict))
    if missing_binaries := effective_plan.members_without_binaries(
        agreed, effective_plan.apply_decision(agreed, decision)
    ):
        raise Refused(
            f"the updated plan also starts {', '.join(missing_binaries)}, for which no etcd binaries are available",
            code="binaries-missing",
            changed=changed,
            hint=hint,
        )
    if regressions and yes:
        raise Refused(
            "the disks were read again, and the outcome would be worse than the approved plan "
            f"predicted: {'; '.join(regressions)}",
            code="plan-weaker",
            changed=changed,
            hint=Hint(
                hint,
                ". Alternatively, run ",
                suggest("resume", agreed.run),
                " in a terminal, without --yes, to review and confirm the updated plan",
            ),
        )
    return decision


def _way_out(agreed: Plan, survey: Survey, verdict: Verdict, left_out: Collection[str]) -> Hint:
    """Return what to do if the fenced disks do not allow the agreed plan."""
    rollback = Hint("run ", suggest("rollback", agreed.run), " to lift the fences")
    resume = Hint("fix the problem and run ", suggest("resume", agreed.run).blocked())
    if flags := repeated("--powered-off", left_out):
        again = agreed.fresh_start.with_options(*flags).when("after the previous command")
        return Hint(rollback, ", then ", again, " to start over without the skipped hosts")
    if stages_early(agreed) and agreed.source and suppliers_of(agreed.source):
        return staged_early.after_fence(agreed, Hint("To continue this run instead, ", resume))
    if agreed.restore and agreed.restore.serving:
        return Hint(staged_early.start_again(agreed), ", or ", resume)
    if agreed.restore or any(item.failure for item in survey.salvaged):
        return Hint(resume, ", or ", rollback)
    if agreed.without_python:
        return mirrors.replan_hint(agreed, verdict)
    return Hint(rollback, ", then make a new plan from the current state of the disks")


def _parked_note(context: Context, verdict: Verdict) -> str:
    """Say where the fence has moved the configuration of each member that fails a start check."""
    return "".join(
        f"; while {member.name} is fenced, its configuration is in {parked}"
        for member in context.members
        if obstacles.of_members(verdict, [member.name])
        and (parked := rereading.parked_file(member.deployment, context.plan.run))
    )


def _keep_builder(context: Context, current: Plan) -> Plan:
    """Keep the host that has already built the data. A new plan could choose another, which now has more free space.

    Raises RequorumError if the data that was staged before the fence is not what ``current`` would restore.
    """
    plan = context.plan
    if stages_early(plan):
        if _build_inputs(plan) != _build_inputs(current):
            raise RequorumError("its source no longer gives the data that was staged before the fence")
        return replace(current, source_on=plan.source_on)
    if not build_snapshot.STEP.result_in(context.journal, plan.source_on):
        return current
    if _build_inputs(plan) != _build_inputs(current) or plan.member(plan.source_on).role == "left out":
        return current
    return replace(current, source_on=plan.source_on)


def _build_inputs(plan: Plan) -> tuple[object, ...]:
    """Return the fields of a plan that determine the contents of the restored db."""
    if (source := plan.source) is None:
        return ()
    entries = [(part.member, part.first, part.last) for part in source.slices]
    return source.host, source.db, source.salvage, source.restore_bump, entries, source.revision, plan.bump, plan.token


def _require_same_salvage(context: Context, current: Plan) -> None:
    """Raise RequorumError if the run would keep a snapshot that was built from another salvage, or without one."""
    before, after = (plan.source and plan.source.salvage for plan in (context.plan, current))
    if before != after and current.source and build_snapshot.STEP.result_in(context.journal, current.source_on):
        raise RequorumError("cannot use the snapshot that this run built: salvaging the db again gave other data")


def require_reachable(survey: Survey) -> None:
    """Raise Unreachable if the survey could not reach a member's host, so that an outage is not mistaken for lost data."""
    errors = {host.name: host.unreachable for host in survey.hosts}
    unreachable = [member.host for member in survey.members if not member.reachable]
    if unreachable:
        raise Unreachable(
            "; ".join(errors.get(host) or f"{host}: no response" for host in unreachable), hosts=unreachable
        )


def trace_snapshot(survey: Survey, verdict: Verdict, location: str, files: DataFiles, served: int = 0) -> Lineage:
    """Compare the snapshot of a restore with the cluster's data. Raises RequorumError if it cannot be restored."""
    snapshot = restore.usable_snapshot(survey, verdict, location)
    return pairwise.trace_lineage(survey, snapshot, reference_members(verdict), files, served)


def finder_for(
    survey: Survey,
    verdict: Verdict,
    revision: int,
    files: DataFiles,
    search: StoreSearch | None = None,
    served: int = 0,
) -> "interfaces.objects.Finder":
    """Start a search for a way back to ``revision``, which may lead through the WAL archive in the stores."""
    clear = discarded.is_clear(survey, verdict)
    stored = interfaces.stores.StoredBackups(search, files) if search else None
    return interfaces.objects.Finder(
        survey, verdict, files, revision, reference_members(verdict), clear=clear, stored=stored, served=served
    )


def _retrace(
    agreed: Plan, survey: Survey, verdict: Verdict, files: DataFiles, *, resumed: bool, fenced: bool
) -> tuple[Lineage | None, Route | None]:
    """Return the lineage and the route of a restore, for the current state of the disks."""
    if (before := agreed.restore) is None:
        return None, None
    if before.at is None:
        if stages_early(agreed) and _lineage_holds(before, survey, verdict):
            return before.lineage, None
        return trace_snapshot(survey, verdict, before.snapshot, files, before.counted_to), None
    # The disks of a cluster that was serving are its latest data, even if a backup is ahead of them.
    judged = discarded.judge_disks(survey) if fenced and before.counted_to and before.discarded.known else verdict
    finder = finder_for(survey, judged, before.at.revision, files, agreed.stores, before.counted_to)
    if before.at.index:
        route = rewind.require_archived_route(finder, verdict, before.snapshot, before.at.index)[0]
        route = replace(route, rewind=replace(route.rewind, kept_until=before.at.kept_until))
    elif stages_early(agreed) and agreed.source and (agreed.source.member or agreed.source.slices):
        route = finder.from_staged(agreed.source, before.at, before.lineage, resumed=resumed)
    else:
        route = rewind.require_route(finder, verdict, before.snapshot)
    return route.lineage, route


def _lineage_holds(before: Restore, survey: Survey, verdict: Verdict) -> bool:
    """Return whether the comparison from before the fence still holds. Another one would prolong the outage."""
    snapshot = restore.usable_snapshot(survey, verdict, before.snapshot)
    if before.lineage.diverged or not before.lineage.shared:
        return False
    if snapshot.readable_db is None or before.counted_to < snapshot.readable_db.revision:
        return False  # the cluster was behind the snapshot, so its later writes can contradict it
    # Writes do not change earlier history, but someone may have replaced the members' data before a resume.
    trusted, matched = set(reference_members(verdict)), 0
    for comparison in survey.compared:
        compared = {value.member for value in comparison.stands}
        if snapshot.name in compared and compared & trusted:
            if not comparison.agreed:
                return False
            matched = max(matched, comparison.records_up_to)
    return matched >= before.lineage.shared


def decide_again(agreed: Plan, survey: Survey) -> Verdict:
    """Return the verdict for a later survey, with the approved source still listed if it is usable."""
    return decide(survey, keep_source=agreed.source.id if agreed.source else "")


def replan(
    agreed: Plan,
    survey: Survey,
    verdict: Verdict,
    lineage: Lineage | None = None,
    route: Route | None = None,
    *,
    fenced: bool = True,
) -> Plan:
    """Return a new plan for the current state of the disks.

    The new plan keeps the approved recovery source if that source still exists and no alternative loses fewer writes. A
    source that the operator chose explicitly is kept even if a better one exists. Raises RequorumError if a safety
    check refuses the plan or no source is left.

    A restore keeps its snapshot and its revision bump. ``lineage`` is the result of :func:`trace_snapshot`. Without
    ``fenced``, its members may still be serving.
    """
    if verdict.cluster_id != agreed.cluster_id:
        raise Refused(
            f"the cluster ID changed from {agreed.cluster_id:x} to {verdict.cluster_id:x}", code="cluster-id-changed"
        )
    source_id = agreed.source.id if agreed.source else ""
    source = next((source for source in verdict.sources if source.id == source_id), None)
    keep_source = source is not None and (agreed.named or not _has_better_option(verdict, source))
    excluded = _left_out_names(agreed, survey)
    exclusions = _exclusions_of(agreed, survey)
    if agreed.restore:
        current = restore.make_plan(
            survey,
            verdict,
            agreed.restore.snapshot,
            lineage or Lineage(),
            run=agreed.run,
            bin_dir=agreed.tools,
            exclusions=exclusions,
            bump=agreed.bump,
            route=route,
            # An earlier release did not record its check of a stored backup in the plan.
            from_other_cluster=agreed.restore.from_other_cluster
            or origin_of(agreed.restore.snapshot) == "stored-backup",
            served=agreed.restore.counted_to if fenced and agreed.restore.discarded.known else 0,
        )
        if current.restore and not fenced:
            current = replace(current, restore=replace(current.restore, serving=()))
        current = restore.update(agreed, current, survey)
    else:
        current = make_plan(
            survey,
            verdict,
            run=agreed.run,
            bin_dir=agreed.tools,
            exclusions=exclusions,
            source_id=source_id if keep_source else "",
            named=agreed.named and keep_source,
            holding_run_id=holding_run(member.deployment for member in agreed.members),
        )
    current = key_files.add_to(replace(current, drop_leased_keys=agreed.drop_leased_keys), agreed.key_files)
    original_warnings = {
        reason.key: reason for reason in reasons_of(agreed) if reason.code in ("member-off", "member-dropped")
    }
    warnings = [
        original_warnings.get(reason.key, reason)  # only the first survey had the names of the powered-off hosts
        for reason in reasons_of(current)
        if not (reason.code in ("member-off", "member-dropped") and reason.subject in excluded)
    ]
    return with_warnings(replace(current, seen_revision=agreed.seen_revision, powered_off=agreed.powered_off), warnings)


def require_hosts_fit(agreed: Plan, survey: Survey, verdict: Verdict) -> None:
    """Make those of :func:`replan`'s checks of a restore that do not depend on its data. Raises Refused."""
    gates.check_restore(survey, verdict, None, _exclusions_of(agreed, survey))


def _exclusions_of(agreed: Plan, survey: Survey) -> Exclusions:
    """Return the exclusions of an approved plan. A member that a resumed run has left out counts as powered off."""
    return Exclusions(
        powered_off=(*agreed.powered_off, *_left_out_names(agreed, survey)),
        without=tuple(member.name for member in agreed.only_read),
    )


def _left_out_names(agreed: Plan, survey: Survey) -> list[str]:
    """Return every name of the members that a resumed run has left out."""
    left_out = [member for member in agreed.members if member.role == "left out"]
    return [*(name for member in left_out for name in (member.name, member.host)), *names.voters_at(survey, left_out)]


def _has_better_option(verdict: Verdict, source: Source) -> bool:
    """Return whether another way to recover would lose fewer writes than rebuilding from ``source``.

    The alternatives are to restart the members on their existing data, or to rebuild from the highest-ranked source.
    """
    if verdict.start is not None:
        return source.loss.at_most != 0
    best = verdict.sources[0].loss
    return best.known and (not source.loss.known or best.at_most < source.loss.at_most)


def reference_members(verdict: Verdict) -> tuple[str, ...]:
    """Return the members whose dbs the rebuilt snapshot is checked against.

    The snapshot must contain every key-value record in those dbs, up to the snapshot's revision. A db that disagrees
    with the majority is excluded, and so is one on another timeline.
    """
    return tuple(
        dict.fromkeys(
            source.member
            for source in verdict.sources
            if source.kind in (model.OWN_LOG, model.BARE_DB) and not (source.last_resort or source.salvage)
            if source.id not in verdict.divergent_sources
        )
    )


def survey_again(
    plan: Plan, connections: Connections, binaries: Binaries | None, files: DataFiles | None = None
) -> Survey:
    """Survey the plan's members again, reading every disk in full and listing the hosts in their original order."""
    files, order = files or files_of(connections), [host.name for host in plan.hosts]
    files.trusts_records = RECORDED_REVISION not in plan.ignored_checks
    included = [*(member for member in plan.members if member.role != "left out"), *plan.only_read]
    hosts = tuple(
        Host(name=member.host, roles=("etcd",), etcd=member.deployment.named, address=plan.host(member.host).address)
        for member in sorted(included, key=lambda member: order.index(member.host))
    )
    local_binaries = binaries or next(
        (member.tools for member in plan.members if member.deployment.named.needs_local_binaries), None
    )
    cluster = plan.cluster.rsplit("-", 1)[0]
    inventory = Inventory(path=Path("/"), cluster=cluster, hosts=hosts, tools=None, snapshots=())
    survey = gather.survey_hosts(
        inventory,
        connections,
        local_binaries,
        in_full=True,
        snapshots=plan.snapshots,
        files=files,
        source=plan.source.id if plan.source else "",
        own_run=plan.run,
        stores=plan.stores,
        find_restores=lambda: [*own_restores.recorded(), *own_restores.relied_on(plan)],
    )
    members = tuple(_without_own_files(member, plan.run) for member in survey.members)
    # A store that has become unreachable must not make the disks look complete.
    stores = replace(survey.stores, missed=survey.stores.missed or plan.missed_backup)
    survey = replace(survey, members=members, stores=stores, ignored_checks=plan.ignored_checks)
    if not (plan.restore or plan.switches or (plan.named and plan.source and not plan.source.salvage)):
        survey = with_salvaged_dbs(survey, files, plan.source.id if plan.source else "")
    survey = key_files.without_repaired(replace(survey, seen_revision=plan.seen_revision), plan.key_files)
    return mark_read_only(survey, [member.name for member in plan.only_read])


def mark_read_only(survey: Survey, names: Sequence[str]) -> Survey:
    """Return the survey with the named members marked as read-only, so that none of them can be started."""
    reason = "the member was excluded at your request"
    return replace(
        survey,
        members=tuple(
            replace(
                member,
                place=replace(member.known_place, read_only=True, obstacle=member.known_place.obstacle or reason),
            )
            if member.name in names and member.known_place
            else member
            for member in survey.members
        ),
    )


def _without_own_files(member: MemberEvidence, run: str) -> MemberEvidence:
    """Return a member's evidence without the current run's own files, so that they are not reported as leftovers."""
    if member.known_around is None:
        return member
    runs = tuple(other for other in member.known_around.runs if other.run != run)
    return replace(member, around=replace(member.known_around, runs=runs))


def describe_plan_change(agreed: Plan, current: Plan) -> str:
    """Describe how a saved plan differs from the current one, or return an empty string if they match.

    :mod:`requorum.plans.regressions` reports changes for the worse. This function covers the other changes, such
    as a WAL that has grown or a member that has become startable.
    """
    if current.kind != agreed.kind:
        return f"the recovery method is now {current.kind!r}: {current.summary}"
    if [(member.name, member.role) for member in current.members] != [
        (member.name, member.role) for member in agreed.members
    ]:
        return (
            "the members or their roles have changed; the recovery would now start "
            f"{', '.join(member.name for member in current.started)}"
        )
    if current.first != agreed.first:
        return f"the plan now starts these members first: {', '.join(current.first)}"
    before, after = agreed.source, current.source
    if before and after and (before.id, before.to_index, before.revision) != (after.id, after.to_index, after.revision):
        return f"the data to recover from ({after.id}) now ends at entry {after.to_index}, revision {after.revision}"
    return ""


STEP = StepType(
    kind="look again",
    description="reads every disk in full after fencing, and updates the recovery plan to match",
    runbook_lines=runbook_lines,
    do=do,
    result=ResurveyResult,
    repeat="until data is moved",
)
