"""Is this cluster well, and could it be recovered right now? Changes nothing."""

from collections.abc import Sequence
from dataclasses import dataclass, replace

from requorum.errors import RequorumError
from requorum.operations import ready
from requorum.operations import survey as surveys
from requorum.operations.hosts import World
from requorum.procedures.replace import serves
from requorum.proof import check as checks
from requorum.proof.check import Check
from requorum.proof.prove import Asked, Proof, WantsUser, compare
from requorum.reports.survey import SurveyAndVerdict
from requorum.survey.evidence import Binaries, MemberConfig, Survey
from requorum.verdict.values import Level


@dataclass(frozen=True, slots=True, kw_only=True)
class Checked:
    """The report, what the members answered (None where they could not be compared), and the survey behind both."""

    report: Check
    proof: Proof | None
    judged: SurveyAndVerdict


def check(world: World, *, powered_off: Sequence[str] = (), seen_revision: int = 0) -> Checked:
    """The members' status and hashes, certificates, clocks, alarms, quota, versions, room for a recovery."""
    judged = surveys.judged(surveys.survey_hosts(world, (), powered_off, in_full=False), seen_revision)
    proof, fault, level = _compare(world, judged.survey)
    report = checks.judge(judged.survey, judged.verdict, proof, fault, level, world.inventory.accepted)
    if last := ready.last(world.inventory):
        report = replace(report, ready_at=last.at, ready_state=last.state)
    return Checked(report=report, proof=proof, judged=judged)


def _compare(world: World, survey: Survey) -> tuple[Proof | None, str, Level]:
    """What the members say, why they could not be compared, and how bad that is."""
    asked = [
        Asked(host=world.connections[member.host], tools=member.tools, config=member.config)
        for member in survey.members
        if serves(member) and isinstance(member.tools, Binaries) and isinstance(member.config, MemberConfig)
    ]
    if not asked:
        return None, "", "info"
    try:
        return compare(asked), "", "info"
    except WantsUser as err:
        return None, err.message, "warning"
    except RequorumError as err:
        return None, f"{err.message}; {err.hint}" if err.hint else err.message, "danger"
