"""List the choices that would give a plan to a cluster that has none, each with its loss. Does no I/O."""

from dataclasses import replace

from requorum.errors import RequorumError
from requorum.operations.hosts import ClusterAccess
from requorum.operations.plan import expand_powered_off, new_run_id
from requorum.operations.survey import assess, without_powered_off
from requorum.procedures.choices import Choices
from requorum.procedures.model import Plan
from requorum.procedures.recover import make_plan
from requorum.reports.survey import SurveyAndVerdict
from requorum.run.steps.common.resurvey import mark_read_only

MAX_SOURCES = 5


def find(cluster: ClusterAccess, judged: SurveyAndVerdict, given: Choices) -> dict[Choices, Plan]:
    """Return draft plans, best first. ``judged`` is a full survey that already reflects the ``given`` choices."""
    members = judged.survey.members
    off = (*given.powered_off, *(member.host for member in members if not member.reachable))
    without = tuple(member.name for member in members if member.layout and member.layout.obstacle)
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
            tools=cluster.programs.folder if cluster.programs else "",
            powered_off=expand_powered_off(cluster, judged.survey, choices.powered_off),
            without=choices.without,
            source_id=choices.source,
        )
    except RequorumError:
        return None
