"""Replace a broken member while the cluster still has quorum."""

from collections.abc import Sequence

from requorum.operations import check, recover, rollback
from requorum.operations import plan as plans
from requorum.operations import survey as surveys
from requorum.operations.hosts import ClusterAccess
from requorum.operations.operator import Operator
from requorum.operations.support.blockers import Blockers
from requorum.plans import names
from requorum.plans.choices import Choices
from requorum.plans.replace import is_serving_voter, replace_plan, resolve_member
from requorum.reports.plan import PlanReport
from requorum.reports.runs import Recovery
from requorum.reports.survey import SurveyAndVerdict
from requorum.runs.engine import runbook
from requorum.runs.state import journal as journals
from requorum.runs.support import live_guard
from requorum.verdict.checks import refusals

__all__ = ["replace"]


def preview(world: ClusterAccess, name: str, choices: Choices, *, on: str = "") -> PlanReport:
    """Plan the replacement of the member ``name``, without changing anything. Raises Refused if it would be unsafe.

    ``on`` is the inventory host for the new member, and defaults to the old member's host.
    """
    return _plan(world, _survey(world, choices), name, on, choices)


def _survey(access: ClusterAccess, choices: Choices) -> SurveyAndVerdict:
    survey = surveys.survey_hosts(access, (), choices.powered_off, in_full=False)
    refusals.require_no_distribution(survey)
    check.require_root(access, survey)
    return surveys.assess(survey)


def _plan(access: ClusterAccess, assessment: SurveyAndVerdict, name: str, on: str, choices: Choices) -> PlanReport:
    plan = replace_plan(
        assessment.survey,
        assessment.verdict,
        name,
        new_host=on,
        run=plans.new_run_id(),
        bin_dir=access.programs.folder if access.programs else "",
        exclusions=plans.exclusions_for(access, assessment.survey, choices),
        inventory=access.inventory,
    )
    statuses = [member.known_live for member in assessment.survey.members if member.known_live]
    peers = [peer for status in statuses for peer in status.members]
    live_guard.refuse_if_responding(plan, peers, [access.connections[member.host] for member in plan.members])
    return PlanReport(survey=assessment.survey, verdict=assessment.verdict, plan=runbook.with_commands(plan))


def replace(
    world: ClusterAccess, name: str, operator: Operator, *, on: str = "", powered_off: Sequence[str] = ()
) -> Recovery:
    """Replace the member ``name`` with a new member on the inventory host ``on`` (default: the same host).

    This saves a snapshot, removes the member, sets its data aside, adds and promotes a learner, and verifies the
    cluster. Raises Refused if a safety check fails, Locked if another run holds a lock, and StoppedMidway if a step
    fails after a change.
    """
    choices = Choices(powered_off=tuple(powered_off))
    operator.gate_presence()
    assessment = _survey(world, choices)
    if not on and _finish_rollback(world, assessment, name, operator, choices):
        assessment = _survey(world, choices)
    planned = _plan(world, assessment, name, on, choices)
    name = resolve_member(names.from_survey(planned.survey), name, may_be_gone=bool(on) or name in choices.powered_off)
    if any(member.name == name and is_serving_voter(member) for member in planned.survey.members):
        text = (
            f"{name} is still serving. It will be STOPPED before you are asked to confirm its replacement, and "
            "might not be able to restart from its current data."
        )
        operator.gate(text, planned.plan.cluster)
    return recover.start_run(planned, world, operator)


def still_powered_off(access: ClusterAccess, recovery: Recovery) -> tuple[str, ...]:
    """Return the names that were powered off for ``recovery``, and that a replacement after it can resolve.

    A rebuild drops the powered-off members from the cluster, so only their hosts still have a name.
    """
    listed = {host.name for host in access.inventory.hosts}
    off = journals.load_plan(recovery.run).powered_off
    return tuple(name for name in off if name in listed or recovery.verdict != "rebuild")


def _finish_rollback(
    access: ClusterAccess, assessment: SurveyAndVerdict, name: str, operator: Operator, choices: Choices
) -> bool:
    """Finish any rollback that skipped this member's host, and return whether one was finished."""
    name = resolve_member(names.from_survey(assessment.survey), name, may_be_gone=name in choices.powered_off)
    blockers = Blockers(access, assessment)
    for run in sorted({stored.run for _, stored in blockers.kept_runs()}):
        if (member := blockers.awaited(run)) and member.name == name:
            text = (
                f"The rollback of run {run} skipped {member.host}. requorum will first finish the rollback on "
                f"that host: it will stop and fence {name}, and restore the member's old data. Nothing will be "
                "deleted."
            )
            operator.gate(text, assessment.verdict.cluster)
            return rollback.finish_fenced(run, access.where, operator)
    return False
