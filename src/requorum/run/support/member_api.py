"""The members of a cluster that lives: who they are, and how one is changed. One at a time, each change looked for before it
is made."""

import time
from collections.abc import Sequence
from typing import Any

from requorum import shellwords
from requorum.errors import RequorumError, Unreachable
from requorum.etcd import output
from requorum.evidence.model import LiveEvidence, Peer
from requorum.hosts.system import commands
from requorum.procedures.model import PlanMember
from requorum.proof import access, prove
from requorum.run.support.context import Context
from requorum.survey.member import status
from requorum.survey.member.endpoint import Denied

QUORUM_SECONDS = 10.0
"""So long an election may take, or a supervisor that starts a member again."""
STEADY_SECONDS = 60.0
"""etcd changes no members before they have been connected for 5 s (HealthInterval in server.go), by its own measure."""


_REFUSALS = output.LEARNER_BEHIND, output.NOT_A_LEARNER, output.UNHEALTHY_CLUSTER
"""What a leader says, and every member would."""


class QuorumLost(RequorumError):
    """failed: the members that run on have lost their quorum; ``hosts`` are those of the members that are down"""

    def __init__(self, message: str, hosts: Sequence[str], hint: str) -> None:
        super().__init__(message, hint=hint)
        self.hosts = tuple(hosts)


def gate_quorum(context: Context, members: Sequence[PlanMember]) -> None:
    """Raise QuorumLost unless one of these members has a leader, or gets one soon."""
    why: dict[str, RequorumError] = {}
    for member in members:
        try:
            return prove.wait_healthy(context.asked_of(member), context.dead, QUORUM_SECONDS)
        except RequorumError as err:
            why[member.name] = err
    context.go_on()
    down = [member for member in members if not isinstance(why[member.name], prove.NotHealthy)]
    raise QuorumLost(
        f"quorum is lost: {'; '.join(err.message for err in why.values())}",
        [member.host for member in down],
        "; ".join(dict.fromkeys(hint for member in down if (hint := why[member.name].hint))),
    )


def require_root(context: Context) -> None:
    """Raise Refused if a run changes the membership of a serving cluster, and that cluster denies root access."""
    if context.plan.auth_enabled and context.plan.kind == "replace member":
        reachable = [member for member in keeping(context) if member.host not in context.journal.absent]
        access.require_root(map(context.asked_of, reachable))


def votes(context: Context) -> bool:
    """Whether the new member has been promoted. Where quorum is lost nobody lists the members, but it knows itself."""
    try:
        peer = new_member(context)
    except RequorumError:
        new = context.plan.replaced
        answer = status.ask(context.host(new), new.config, context.tools(new))
        return isinstance(answer, LiveEvidence) and not answer.learner
    return peer is not None and not peer.learner


def listed(context: Context, speakers: Sequence[PlanMember] = ()) -> tuple[Peer, ...]:
    """The members of now."""
    return status.peers_of(ctl(context, speakers or keeping(context), "member", "list"))


def new_member(context: Context) -> Peer | None:
    """The new member, by its peer URLs: it has no name before its first start."""
    urls = set(context.plan.replaced.config.peer_urls)
    return next(
        (peer for peer in listed(context) if urls & set(peer.peer_urls) and peer.id != context.plan.replaces), None
    )


def keeping(context: Context) -> list[PlanMember]:
    """The members that run on."""
    return [member for member in context.plan.members if member.role == "keep"]


def change(context: Context, *words: str) -> Any:
    """etcdctl against the members that run on, as soon as etcd lets us: right after a start or another change it does not. Raises
    QuorumLost where it never will."""
    deadline = time.monotonic() + STEADY_SECONDS
    while True:
        try:
            return ctl(context, keeping(context), *words)
        except RequorumError as err:
            if output.UNHEALTHY_CLUSTER not in err.message or time.monotonic() > deadline:
                raise
        gate_quorum(context, keeping(context))
        time.sleep(0.5)


def ctl(context: Context, speakers: Sequence[PlanMember], *words: str) -> Any:
    """Ask members that run, one after the other, until one answers; raises QuorumLost where none can."""
    failed = ""
    denials = []
    for member in speakers:
        try:
            return context.asked_of(member).json(words)
        except Denied as err:
            denials.append(
                err
            )  # a follower forwards a promotion without the credentials, so the leader may still accept it
        except Unreachable as err:
            failed = err.message
        except commands.ProgramError as err:
            failed = commands.last_line(err.detail) or str(err)
            if any(refusal in failed for refusal in _REFUSALS):
                break
    else:
        if denials and not failed:
            raise denials[0]
        gate_quorum(context, speakers)
    raise RequorumError(f"etcdctl {shellwords.join(words)}: {failed}")
