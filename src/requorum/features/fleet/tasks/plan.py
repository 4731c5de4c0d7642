"""Plan the recovery of one cluster of a fleet, and save the plan. Nothing on the hosts is changed."""

from collections.abc import Callable
from dataclasses import replace

from requorum.base import errors
from requorum.base.errors import RequorumError
from requorum.base.messages.hint import join_hints
from requorum.base.messages.suggestion import suggest
from requorum.base.shell import shellwords
from requorum.features.fleet import fingerprint, plans, results
from requorum.features.fleet.engine import Records, Task
from requorum.features.fleet.plans import Proposal, SavedPlan
from requorum.features.fleet.reports import ClusterResult
from requorum.features.fleet.tasks import diagnosis, proposals
from requorum.operations.hosts import ClusterAccess, HostSelection, open_cluster, unreachable_among
from requorum.operations.plan import exclusions_for, expand_powered_off, new_run_id, plan_from_survey, survey_as_chosen
from requorum.operations.support.blockers import Blockers
from requorum.operations.survey import assess, survey_hosts, without_powered_off
from requorum.plans.choices import NO_CHOICES, Choices
from requorum.plans.guidance import next_step
from requorum.plans.guidance.actions import Answers, Situation
from requorum.plans.model import Plan
from requorum.plans.recover import make_plan
from requorum.reports.survey import SurveyAndVerdict
from requorum.runs.state import journal as journals
from requorum.runs.steps.common.resurvey import mark_read_only
from requorum.runs.verify import access
from requorum.verdict import model
from requorum.verdict.cluster import shutdown_record

MAX_SOURCES = 5


def run(
    task: Task, records: Records, where: HostSelection, working: Callable[[str], None], _interrupted: Callable[[], bool]
) -> ClusterResult:
    """Report what the cluster needs. The result has a ``plan`` only if a "recover" task can start or resume it."""
    working("surveying")
    choices = task.choices or NO_CHOICES
    with open_cluster(where, choices.powered_off) as cluster:
        survey = survey_hosts(cluster, choices.snapshots, choices.powered_off, in_full=False, stores=True)
        judged = assess(survey, choices.seen_revision)
        if not judged.verdict.has_quorum:
            working("reading the disks in full")
            judged, choices = survey_as_chosen(cluster, choices, salvage=True)
        saved, blockers = plans.load(records, task.cluster.name), Blockers(cluster, judged)
        last = _last_attempt(records, task.cluster.name, saved)
        if result := _other_run(task, blockers, saved) or _own_run(task, blockers, saved, last):
            return result
        if judged.verdict.has_quorum:
            if saved and judged.verdict.all_serving:
                records.delete("saved-plan", task.cluster.name)
            return _serving(task, judged, blockers)
        if saved and _was_used(saved, last, blockers):
            saved = None  # a used plan is not offered again
        chosen = None
        if saved and task.choices is None:
            chosen = _still_chosen(cluster, judged, saved.proposal)
        try:
            judged, proposal = chosen or (judged, _propose(cluster, judged, choices))
        except RequorumError as err:
            if saved and saved.proposal.choices.args and task.choices == NO_CHOICES:
                records.delete("saved-plan", task.cluster.name)
            return _without_plan(task, judged, blockers, err, _find_alternatives(cluster, judged, choices))
        if not saved or (last and last.finished) or not _is_current(saved.proposal, proposal, judged):
            saved = plans.store(records, task.cluster.name, proposal)
    return _with_plan(task, judged, saved)


def _last_attempt(records: Records, cluster: str, saved: SavedPlan | None) -> ClusterResult | None:
    """Return the result of the cluster's last "recover" task, if that task was approved for the saved plan."""
    last = results.load(records, "recover", cluster)
    if saved and last and last.approval and last.approval.digest == saved.digest:
        return last
    return None


def _was_used(saved: SavedPlan, last: ClusterResult | None, blockers: Blockers) -> bool:
    """Return whether a saved plan's run has reached a host or has recovered the cluster."""
    return bool(blockers.standing(saved.plan.run).hosts or (last and last.state == "recovered"))


def _propose(cluster: ClusterAccess, judged: SurveyAndVerdict, choices: Choices) -> Proposal:
    planned = plan_from_survey(cluster, judged, replace(choices, snapshots=()))  # the survey has read them
    planned = replace(planned, plan=access.check_for_recovery(planned.plan, judged.survey, cluster.connections))
    unreachable = unreachable_among(cluster.connections, [host.name for host in judged.survey.powered_off])
    return proposals.propose(planned, cluster.inventory, choices, unreachable)


def _still_chosen(
    cluster: ClusterAccess, plain: SurveyAndVerdict, saved: Proposal
) -> tuple[SurveyAndVerdict, Proposal] | None:
    """Plan again with a saved plan's choices. Return None if it has none, or if the cluster has changed since.

    Raises RequorumError if the disks are unchanged but the chosen source is unusable, as when its store is down.
    """
    if not saved.choices.args:
        return None
    try:
        judged, choices = survey_as_chosen(cluster, saved.choices, salvage=True)
        proposal = _propose(cluster, judged, choices)
    except RequorumError as err:
        changed = any(fingerprint.disk_changes(saved.fingerprint, plain.survey, saved.plan.powered_off))
        if changed or not saved.choices.source:
            return None
        raise RequorumError(
            f"the plan that was saved with {shellwords.join(saved.choices.args)} cannot run now: {err.message}",
            hint=join_hints([err.advice, "to discard that plan, add `--restart`"]),
        ) from err
    return (judged, proposal) if _is_current(saved, proposal, judged) else None


def _other_run(task: Task, blockers: Blockers, saved: SavedPlan | None) -> ClusterResult | None:
    """Report a run that the fleet must leave alone: an active one, a rollback, or one from another plan."""
    for item in (item for item in blockers.items() if item.kind == "unfinished-run"):
        if item.live or not saved or item.run != saved.plan.run or blockers.standing(item.run).state:
            error = errors.Locked if item.live else errors.StoppedMidway
            result = results.from_error(task, error(f"run {item.run} {item.what}", code="run-unfinished"))
            return replace(result, next_args=item.suggestion.args if item.suggestion else ())
    return None


def _own_run(
    task: Task, blockers: Blockers, saved: SavedPlan | None, last: ClusterResult | None
) -> ClusterResult | None:
    """Report the saved plan's run if it has steps left, or if its task died before it could run the hooks."""
    if saved is None:
        return None
    run_id = saved.plan.run
    status = blockers.standing(run_id)
    if status.state:
        died = last is not None and last.plan is None and last.state in ("running", "unfinished")
        pending = died and status.state == journals.FINISHED and blockers.has_quorum
    else:
        pending = bool(status.hosts) and (blockers.is_holding(run_id) or (blockers.has_quorum and not status.forgotten))
    if not pending:
        return None
    result = results.from_error(task, errors.StoppedMidway(f"run {run_id} was interrupted", code="run-unfinished"))
    if last and last.state == "refused" and last.next_args[:1] in (("rollback",), ("status",)):
        # Another attempt would be refused in the same way, and would count as a failure of the rollout.
        return replace(result, summary=last.summary, hint=last.hint, next_args=last.next_args)
    return replace(result, plan=saved.summary, verdict=saved.plan.kind, next_args=saved.command(task.cluster.name))


def _is_current(saved: Proposal, new: Proposal, judged: SurveyAndVerdict) -> bool:
    """Return whether to keep a saved plan, so that a digest that is being reviewed stays valid."""

    def facts(proposal: Proposal) -> tuple[object, ...]:
        plan = proposal.plan
        loss = plan.loss_at_most, bool(plan.unproven), plan.rolled_back_writes
        return proposal.hosts, proposal.risks, proposal.resources, plan.hosts, plan.hooks, plan.stores, loss

    unchanged = facts(saved) == facts(new) and proposals.same_setup(saved.plan, new.plan)
    return unchanged and not proposals.differences(saved, judged.survey, new.plan)


def _with_plan(task: Task, judged: SurveyAndVerdict, saved: SavedPlan) -> ClusterResult:
    shut_down = saved.plan.kind == model.START_AS_IS and shutdown_record.active_record(judged.survey.members)
    result = results.of_task(
        task,
        "not-started" if saved.summary.automatic else "needs-approval",
        errors.Refused.exit_code,
        saved.headline,
        details=(saved.plan.summary, *saved.plan.warnings),
        next_args=("startup",) if shut_down and not saved.proposal.choices.args else saved.command(task.cluster.name),
        verdict=judged.verdict.kind,
        plan=saved.summary,
    )
    step = next_step.next_action(Situation(survey=judged.survey, verdict=judged.verdict)).command
    return diagnosis.with_next(result, step) if step.needs == "store" and not saved.proposal.choices.args else result


def _without_plan(
    task: Task, judged: SurveyAndVerdict, blockers: Blockers, err: RequorumError, drafts: dict[Choices, Plan]
) -> ClusterResult:
    """Report a cluster that needs a repair or a decision, such as a source, before it can have a plan."""
    options = [
        f"with {shellwords.join(choices.args) or 'no options'}: {plan.kind}, {plans.describe_loss(plan)}"
        for choices, plan in drafts.items()
    ]
    given, best = task.choices or NO_CHOICES, next(iter(drafts), None)
    refused = Answers(choices=given).after_command(("recover", *given.args), err)
    step = next_step.next_action(blockers.situation(refused)).command
    if step.needs == "choice" and best and best.powered_off == given.powered_off:
        step = suggest("recover", *(best.args or ["--dry-run"]))  # it only saves a plan; the approval is the choice
    hints = [err.advice.text, *options[:1]]  # the remedy comes before the way to do without it
    if not step.needs:
        repeats_options = err.code == "undecided" and options
        hints = [*options[1:], "" if repeats_options else err.advice.text]
    result = replace(
        results.from_error(task, err),
        summary="; ".join([err.message, *([] if step.needs else options[:1])]),
        details=tuple(options),
        hint="; ".join(filter(None, hints)),
        verdict=judged.verdict.kind,
        down=diagnosis.is_down(judged),
    )
    return diagnosis.with_next(result, step)


def _serving(task: Task, judged: SurveyAndVerdict, blockers: Blockers) -> ClusterResult:
    """Report a cluster that has quorum, and so needs no recovery."""
    hazards = judged.verdict.hazards
    leftovers = [f"{item.host}: {item.what}" for item in blockers.items()]
    state, exit_code = diagnosis.grade(judged)
    if leftovers and not hazards:  # the verdict must not be acted on until they are resolved
        state, exit_code = "warning", errors.DONE_WITH_WARNINGS
    result = results.of_task(
        task,
        state,
        exit_code,
        "; ".join(
            [diagnosis.headline(judged), *(leftovers if judged.verdict.all_serving else leftovers or hazards)[:1]]
        ),
        verdict=judged.verdict.kind,
        details=(*leftovers, *hazards),
    )
    return diagnosis.with_next(result, diagnosis.remedy(blockers.situation()))


def _find_alternatives(cluster: ClusterAccess, judged: SurveyAndVerdict, given: Choices) -> dict[Choices, Plan]:
    """Return draft plans, best first. ``judged`` is a full survey that already reflects the ``given`` choices."""
    members = judged.survey.members
    off = (*given.powered_off, *(member.host for member in members if not member.reachable))
    without = tuple(member.name for member in members if member.known_place and member.known_place.obstacle)
    try:
        judged = assess(mark_read_only(without_powered_off(cluster, judged.survey, off), without))
        declared = expand_powered_off(cluster, judged.survey, off)
    except RequorumError:
        return {}
    unlisted = (name for name in judged.verdict.unsurveyed if name not in declared)
    base = replace(given, source="", powered_off=(*off, *unlisted), without=without)
    if plan := _draft(cluster, judged, base):
        return {} if base == given else {base: plan}
    options = (replace(base, source=source.id) for source in judged.verdict.sources[:MAX_SOURCES])
    return {option: plan for option in options if option != given and (plan := _draft(cluster, judged, option))}


def _draft(cluster: ClusterAccess, judged: SurveyAndVerdict, choices: Choices) -> Plan | None:
    try:
        return make_plan(
            judged.survey,
            judged.verdict,
            run=new_run_id(),
            bin_dir=cluster.programs.folder if cluster.programs else "",
            exclusions=exclusions_for(cluster, judged.survey, choices),
            source_id=choices.source,
        )
    except RequorumError:
        return None
