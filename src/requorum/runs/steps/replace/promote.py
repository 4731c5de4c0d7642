"""Promote the learner to a voter once it has caught up."""

import time
from dataclasses import dataclass

from requorum.base.errors import RequorumError, StoppedMidway
from requorum.base.messages.hint import Hint
from requorum.base.messages.suggestion import suggest
from requorum.base.runtime.polling import attempts
from requorum.base.shell.shellwords import Line, line, operands
from requorum.plans.model import Plan
from requorum.runs.support import member_api
from requorum.runs.support.context import Context
from requorum.runs.support.manual_commands import etcdctl_argv
from requorum.runs.support.step_type import StepType
from requorum.survey.evidence.model import known
from requorum.survey.member import status as member_status
from requorum.survey.member.endpoint import Denied

CATCH_UP_SECONDS = 3600.0
START_GRACE_SECONDS = 5.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Promoted:
    """The ID of the promoted member, in hexadecimal, and the time that it took to catch up."""

    id: str
    seconds: float = 0.0


def runbook_lines(plan: Plan, _: None) -> tuple[Line, ...]:
    note = "replace ID with the ID of the new member; retry until that member has caught up"
    return (line(*etcdctl_argv((plan.speaker,)), "member", "promote", "ID", note=note),)


def do(context: Context, _: None) -> Promoted:
    """Promote the learner, retrying until it has caught up with the leader. Raises QuorumLost if quorum is lost."""
    learner = context.plan.replaced
    started_at = time.monotonic()
    for _attempt in attempts(CATCH_UP_SECONDS, 0.2):
        context.check_interrupt()
        try:
            while (peer := member_api.find_new_member(context)) and peer.learner:
                if learner.role == "left out":
                    raise StoppedMidway(
                        f"{learner.name} is still a learner, and cannot be promoted because it was excluded "
                        "from the run",
                        changed="the other members are serving; the old data is kept",
                        hint=Hint(
                            "run ", suggest("rollback", context.plan.run), " to remove the new member from the cluster"
                        ),
                    )
                member_api.change_membership(context, "member", "promote", f"{peer.id:x}")
            break
        except (member_api.QuorumLost, StoppedMidway, Denied):
            raise
        except RequorumError as err:
            reason = err.message
        if time.monotonic() > started_at + START_GRACE_SECONDS and (down_reason := context.down_reason(learner.config)):
            raise RequorumError(
                f"{learner.name} is not running: {down_reason}",
                hint="check the member's server log, then resume the run",
            )
        _report_progress(context)
    else:
        raise RequorumError(f"{learner.name} has not caught up after {CATCH_UP_SECONDS:.0f} s: {reason}")
    if peer is None:
        raise StoppedMidway(
            f"{learner.name} is no longer a member: it was removed outside this run",
            changed="the member's old data was set aside and has not been deleted",
            hint=Hint(
                "to add the member again, run ",
                suggest("rollback", context.plan.run),
                ", then ",
                suggest("member", "replace", *operands(learner.name)).when("after the previous command"),
            ),
        )
    return Promoted(id=f"{peer.id:x}", seconds=round(time.monotonic() - started_at, 1))


def _report_progress(context: Context) -> None:
    """Report the applied indexes of the learner and an existing member, to show how far behind the learner is."""
    learner = context.plan.replaced
    applied = []
    for member in (learner, context.plan.speaker):
        status = known(member_status.query(context.host(member), member.config, context.binaries_of(member)))
        if status is None:
            return
        applied.append(status.applied_index)
    context.on_catch_up(learner.name, *applied)


STEP = StepType(
    kind="promote",
    description="promotes the learner to a voter once it has caught up with the leader",
    runbook_lines=runbook_lines,
    do=do,
    result=Promoted,
    wait_note=f"waiting up to {CATCH_UP_SECONDS / 60:.0f} min for the learner to catch up",
)
