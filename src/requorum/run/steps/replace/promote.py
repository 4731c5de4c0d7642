"""Let the new member vote once it has caught up."""

import time
from dataclasses import dataclass

from requorum.errors import RequorumError, StoppedMidway
from requorum.evidence.model import LiveEvidence
from requorum.procedures.model import Plan
from requorum.run.support import member_api
from requorum.run.support.context import Context
from requorum.run.support.manual_commands import ctl
from requorum.run.support.step_type import StepType
from requorum.shellwords import Line, line
from requorum.survey.member import status as member_status
from requorum.survey.member.endpoint import Denied

CATCH_UP_SECONDS = 3600.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Promoted:
    """Its id, in hexadecimal, and how long it took."""

    id: str
    seconds: float = 0.0


def by_hand(plan: Plan, _: None) -> tuple[Line, ...]:
    note = "the id of the new member; again until it has caught up"
    return (line(*ctl((plan.speaker,)), "member", "promote", "ID", note=note),)


def do(context: Context, _: None) -> Promoted:
    """Let it vote once it has caught up with the leader; etcd refuses before. Raises QuorumLost when there is none any more."""
    new = context.plan.replaced
    deadline = time.monotonic() + CATCH_UP_SECONDS
    grace = time.monotonic() + 5
    began = time.monotonic()
    while True:
        context.go_on()
        try:
            peer = member_api.new_member(context)
            if peer is None or not peer.learner:
                break
            if new.role == "left out":
                raise StoppedMidway(
                    f"{new.name} was left out, and does not vote yet",
                    changed="the others serve; the old data is kept",
                    hint=f"requorum rollback {context.plan.run} takes it out of the cluster again",
                )
            member_api.change(context, "member", "promote", f"{peer.id:x}")
            continue
        except (member_api.QuorumLost, StoppedMidway, Denied):
            raise
        except RequorumError as err:
            reason = err.message
        if time.monotonic() > grace and (why := context.dead(new.config)):
            raise RequorumError(f"{new.name} does not run: {why}", hint="look at its log, then resume")
        if time.monotonic() > deadline:
            raise RequorumError(f"{new.name} has not caught up after {CATCH_UP_SECONDS:.0f} s: {reason}")
        _tell(context)
        time.sleep(0.2)
    if peer is None:
        raise RequorumError(f"{new.name} is no member any more: somebody removed it", hint="resume adds it again")
    return Promoted(id=f"{peer.id:x}", seconds=round(time.monotonic() - began, 1))


def _tell(context: Context) -> None:
    """Show how far it has come."""
    new = context.plan.replaced
    applied = []
    for member in (new, context.plan.speaker):
        status = member_status.ask(context.host(member), member.config, context.tools(member))
        if not isinstance(status, LiveEvidence):
            return
        applied.append(status.applied_index)
    context.caught_up(new.name, *applied)


STEP = StepType(
    kind="promote",
    does="lets the new member vote once it has caught up with the leader",
    by_hand=by_hand,
    do=do,
    result=Promoted,
    waits=f"until it has caught up, {CATCH_UP_SECONDS / 60:.0f} min at most",
)
