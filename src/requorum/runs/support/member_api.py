"""List and change the members of a live cluster.

Callers make one change at a time, and first check whether it has already been made.
"""

from collections.abc import Sequence
from typing import Any

from requorum.base.errors import RequorumError, Unreachable
from requorum.base.messages.hint import Hint, join_hints
from requorum.base.runtime.polling import attempts
from requorum.base.shell import shellwords
from requorum.etcd import output
from requorum.hosts.system import commands
from requorum.plans.model import PlanMember
from requorum.runs.support.context import Context
from requorum.runs.verify import access, prove
from requorum.survey.evidence.model import Peer, known
from requorum.survey.member import status
from requorum.survey.member.endpoint import Denied

QUORUM_SECONDS = 10.0
"""Seconds to allow for an election, or for a supervisor to restart a member."""
CHANGE_RETRY_SECONDS = 60.0
"""Seconds to keep retrying a membership change.

etcd rejects changes until it considers the members to have been connected for 5 s (HealthInterval in server.go).
"""


_REFUSALS = output.LEARNER_BEHIND, output.NOT_A_LEARNER, output.UNHEALTHY_CLUSTER
"""The etcdctl errors that come from the leader. Sending the request to another member would give the same error."""


class QuorumLost(RequorumError):
    """The remaining members have lost quorum. ``hosts`` lists the hosts of the members that are down."""

    def __init__(self, message: str, hosts: Sequence[str], hint: str | Hint) -> None:
        super().__init__(message, hint=hint)
        self.hosts = tuple(hosts)


def require_quorum(context: Context, members: Sequence[PlanMember]) -> None:
    """Wait briefly for any of ``members`` to have a leader, and raise QuorumLost if none does."""
    errors: dict[str, RequorumError] = {}
    for member in members:
        try:
            return prove.wait_healthy(context.client_of(member), context.down_reason, QUORUM_SECONDS)
        except RequorumError as err:
            errors[member.name] = err
    context.check_interrupt()
    down = [member for member in members if not isinstance(errors[member.name], prove.NotHealthy)]
    raise QuorumLost(
        f"the cluster has lost quorum: {'; '.join(err.message for err in errors.values())}",
        [member.host for member in down],
        join_hints(dict.fromkeys(errors[member.name].advice for member in down)),
    )


def require_root(context: Context) -> None:
    """Raise Refused if the run replaces a member, authentication is enabled, and etcd denies root access."""
    if context.plan.auth_enabled and context.plan.kind == "replace member":
        reachable = [member for member in kept_members(context) if member.host not in context.journal.absent]
        access.require_root(map(context.client_of, reachable))


def is_promoted(context: Context) -> bool:
    """Return whether the new member has been promoted. If the member list is unavailable, ask the member itself."""
    try:
        peer = find_new_member(context)
    except RequorumError:
        replaced = context.plan.replaced
        response = known(status.query(context.host(replaced), replaced.config, context.binaries_of(replaced)))
        return response is not None and not response.learner
    return peer is not None and not peer.learner


def list_members(context: Context, members: Sequence[PlanMember] = ()) -> tuple[Peer, ...]:
    """Return the cluster's current member list."""
    return status.peers_of(run_etcdctl(context, members or kept_members(context), "member", "list"))


def find_new_member(context: Context) -> Peer | None:
    """Find the new member in the member list by its peer URLs, because it has no name until its first start."""
    urls = set(context.plan.replaced.config.peer_urls)
    return next(
        (peer for peer in list_members(context) if urls & set(peer.peer_urls) and peer.id != context.plan.replaces),
        None,
    )


def kept_members(context: Context) -> list[PlanMember]:
    """Return the members that keep running during a replacement."""
    return [member for member in context.plan.members if member.role == "keep"]


def change_membership(context: Context, *args: str) -> Any:
    """Change the cluster's membership with etcdctl. Raises QuorumLost if the cluster has lost quorum.

    Retry on "unhealthy cluster", which etcd reports briefly after a member starts or the membership changes.
    """
    for _ in attempts(CHANGE_RETRY_SECONDS, 0.5):
        try:
            return run_etcdctl(context, kept_members(context), *args)
        except RequorumError as err:
            if output.UNHEALTHY_CLUSTER not in err.message:
                raise
            last_error = err
        require_quorum(context, kept_members(context))
    raise last_error


def run_etcdctl(context: Context, members: Sequence[PlanMember], *args: str) -> Any:
    """Run etcdctl against each member in turn, and return the first successful response.

    If all fail, raise QuorumLost if the cluster has no quorum, and another RequorumError otherwise.
    """
    last_error = ""
    denials = []
    for member in members:
        try:
            return context.client_of(member).json(args)
        except Denied as err:
            # A follower forwards a promotion without the credentials, so the leader may still accept it.
            denials.append(err)
        except Unreachable as err:
            last_error = err.message
        except commands.ProgramError as err:
            last_error = commands.last_line(err.detail) or str(err)
            if any(refusal in last_error for refusal in _REFUSALS):
                break
    else:
        if denials and not last_error:
            raise denials[0]
        require_quorum(context, members)
    raise RequorumError(f"etcdctl {shellwords.join(args)}: {last_error}")
