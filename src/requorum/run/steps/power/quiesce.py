"""Before etcd stops: no writer is left, and every member has applied the same entry and answers with the same hash."""

import contextlib
import time
from collections.abc import Sequence
from dataclasses import dataclass

from requorum.errors import RequorumError
from requorum.etcd import output
from requorum.hosts import machine
from requorum.hosts.parallel import call_with_timeout, parallel_map
from requorum.procedures.model import Plan
from requorum.proof import prove
from requorum.proof.prove import Asked
from requorum.reasons import Reason, add_warnings
from requorum.run.support import power
from requorum.run.support.context import Context
from requorum.run.support.manual_commands import ctl
from requorum.run.support.step_type import StepType
from requorum.shellwords import Line, comment, join, line
from requorum.survey.member.status import port_of

QUIET_SECONDS = 0.2
WRITER_SECONDS = 3.0
"""So long a client that writes on is waited for."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Settled:
    """Every member's ``hash`` at ``revision``, with its history ``compacted`` so far; empty where they were not compared."""

    hash: str = ""
    revision: int = 0
    compacted: int = 0
    warnings: tuple[str, ...] = ()
    warning_reasons: tuple[Reason, ...] = ()
    notes: tuple[str, ...] = ()


def by_hand(plan: Plan, _: None) -> tuple[Line, ...]:
    rule = join(["ip", "rule", "add", *machine.rule(port_of(plan.speaker.config.endpoint))])
    return (
        comment(f"against clients that are left, on each host until etcd has stopped: {rule}"),
        line(*ctl(plan.started), "endpoint", "status", "-w", "table", note="until the applied index is one, and stays"),
        line(*ctl(plan.started, slow=True), "endpoint", "hashkv"),
    )


def do(context: Context, _: None) -> Settled:
    """Raises RequorumError where members differ, unless the shutdown is forced. Where etcd is stopped in part already, what an
    earlier try found stands."""
    running = [member for member in context.members if power.runs(context, member)]
    if len(running) < len(context.members) and (before := STEP.of(context.journal)):
        return before
    if 2 * len(running) <= len(context.members):
        return add_warnings(
            Settled(), Reason(code="members-not-compared", text="the members were not compared: no quorum ran")
        )
    try:
        seconds = (context.deadline - time.monotonic()) / 3
        return call_with_timeout(lambda: _settle(context, parallel_map(context.asked_of, running)), seconds)
    except (RequorumError, OSError) as err:
        if not context.plan.power.force or context.interrupted():
            with contextlib.suppress(RequorumError, OSError):
                parallel_map(lambda member: power.let_in(context.host(member), member), running)
            raise
        return add_warnings(
            Settled(), Reason(code="members-not-compared", text=f"the members were not found to agree: {err}")
        )


def _settle(context: Context, members: Sequence[Asked]) -> Settled:
    shut_out = _shut_out(context, members)
    parallel_map(lambda member: prove.wait_healthy(member, context.dead, prove.SETTLE_SECONDS), members)
    answering = prove.without_closed_learners(members)
    _renew_leases(answering)
    quiet = power.until(context, lambda: _is_quiet(answering, context.plan), WRITER_SECONDS, bool)
    proof = prove.compare(members, as_newest=quiet)
    result = Settled(
        hash=proof.hash,
        revision=proof.revision,
        compacted=proof.compacted,
        notes=(f"clients were still connected, and were shut out: {', '.join(shut_out)}",) if shut_out else (),
    )
    if quiet:
        return result
    text = "a client wrote until etcd stopped: next time, stop it first"
    return add_warnings(result, Reason(code="client-still-writing", text=text))


def _shut_out(context: Context, members: Sequence[Asked]) -> list[str]:
    """Clients that no inventory names (a CNI, another API server) would write between one member's end and the next's."""
    ports = [
        (one.host, port_of(one.config.endpoint))
        for one in members
        if context.plan.member(one.name).deployment.supervised
    ]
    return sorted({address for some in parallel_map(lambda port: machine.shut_out(*port), ports) for address in some})


def _renew_leases(members: Sequence[Asked]) -> None:
    """The API servers' leases run out in the seconds after their end, and each adds an entry to the leader's log. A new leader
    gives every lease its full time again (lessor.Promote)."""
    rows = parallel_map(prove.row_of, members)
    leader = next((member for member, row in zip(members, rows, strict=True) if row.leader), None)
    follower = next((row for row in rows if not row.leader and not row.learner), None)
    with contextlib.suppress(RequorumError):
        if leader and follower and not prove.tell(leader, "lease", "list").startswith(output.NO_LEASES):
            prove.tell(leader, "move-leader", follower.id)


def _is_quiet(members: Sequence[Asked], plan: Plan) -> bool:
    first = parallel_map(prove.row_of, members)
    time.sleep(QUIET_SECONDS)
    rows = (*first, prove.row_of(members[0]))
    if plan.auth_enabled:  # each of our own logins adds an entry
        return len({row.revision for row in rows}) == 1
    return len({index for row in rows for index in (row.index, row.applied)}) == 1


STEP = StepType(
    kind="settle",
    does="shuts out the clients that are left, and waits until every member is at one index with one hash",
    by_hand=by_hand,
    do=do,
    result=Settled,
    again="always",
)
