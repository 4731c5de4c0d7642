"""A new member in the place of a broken one, while quorum holds."""

from collections.abc import Sequence

from requorum.operations import check, recover, rollback
from requorum.operations import plan as plans
from requorum.operations import survey as surveys
from requorum.operations.blockers import Blockers
from requorum.operations.hosts import ClusterAccess
from requorum.operations.operator import Operator
from requorum.procedures import names
from requorum.procedures.replace import member_named, replace_plan, serves
from requorum.reports.plan import Planned
from requorum.reports.runs import Recovery
from requorum.reports.survey import SurveyAndVerdict
from requorum.run.engine import runbook
from requorum.run.support import live_guard


def plan_replacement(world: ClusterAccess, name: str, *, on: str = "", powered_off: Sequence[str] = ()) -> Planned:
    """What would be done to replace a member; ``on`` is another host of the inventory that takes its place (empty: its own)."""
    return _plan(world, _survey(world, powered_off), name, on, powered_off)


def _survey(world: ClusterAccess, powered_off: Sequence[str]) -> SurveyAndVerdict:
    survey = surveys.survey_hosts(world, (), powered_off, in_full=False)
    check.require_root(world, survey)
    return surveys.judged(survey)


def _plan(world: ClusterAccess, judged: SurveyAndVerdict, name: str, on: str, powered_off: Sequence[str]) -> Planned:
    made = replace_plan(
        judged.survey,
        judged.verdict,
        name,
        on=on,
        run=plans.new_run(),
        tools=world.programs.folder if world.programs else "",
        powered_off=plans.with_members(world, judged.survey, powered_off),
    )
    answers = [member.status for member in judged.survey.members if member.status]
    listed = [peer for answer in answers for peer in answer.members]
    live_guard.refuse_answering(made, listed, [world.connections[member.host] for member in made.members])
    return Planned(survey=judged.survey, verdict=judged.verdict, plan=runbook.written_out(made))


def replace(
    world: ClusterAccess, name: str, operator: Operator, *, on: str = "", powered_off: Sequence[str] = ()
) -> Recovery:
    """Replace a member: a snapshot first, removed, set aside, added as a learner, promoted, compared."""
    operator.gate_presence()
    judged = _survey(world, powered_off)
    if not on and _finish_rollback(world, judged, name, operator, powered_off):
        judged = _survey(world, powered_off)
    planned = _plan(world, judged, name, on, powered_off)
    name = member_named(names.of_survey(planned.survey), name, on=on, powered_off=powered_off)
    if any(member.name == name and serves(member) for member in planned.survey.members):
        text = f"{name} still serves. It is STOPPED before the last question, and may not start again on its disk."
        operator.gate(text, planned.plan.cluster)
    return recover.begin(planned, world, operator)


def _finish_rollback(
    world: ClusterAccess, judged: SurveyAndVerdict, name: str, operator: Operator, powered_off: Sequence[str]
) -> bool:
    """Finish a rollback that skipped this member's host. Returns whether there was one."""
    name = member_named(names.of_survey(judged.survey), name, powered_off=powered_off)
    blockers = Blockers(world, judged)
    for run in sorted({kept.run for _, kept in blockers.kept_runs()}):
        if (member := blockers.awaited(run)) and member.name == name:
            text = (
                f"The rollback of run {run} skipped {member.host}. It is finished there first: {name} is stopped and fenced, "
                f"and its old data returns. Nothing is deleted."
            )
            operator.gate(text, judged.verdict.cluster)
            return rollback.finish_fenced(run, world.where, operator)
    return False
