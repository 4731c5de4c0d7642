"""Before etcd stops, block the remaining clients and wait for all members to reach the same index and hash."""

import contextlib
import time
from collections.abc import Sequence
from dataclasses import dataclass

from requorum.base.errors import RequorumError
from requorum.base.messages.reasons import HasWarnings, Reason, add_warnings
from requorum.base.shell.shellwords import Line, comment, join, line
from requorum.etcd import output
from requorum.features.power.steps import power
from requorum.hosts import machine
from requorum.hosts.parallel import call_with_timeout, parallel_map
from requorum.plans.model import Plan
from requorum.runs.state.lock import unblock_clients
from requorum.runs.support.context import Context, is_running
from requorum.runs.support.manual_commands import etcdctl_argv
from requorum.runs.support.step_type import StepType
from requorum.runs.verify import prove
from requorum.survey.member.endpoint import Endpoint
from requorum.survey.member.status import port_of

QUIET_SECONDS = 0.2
WRITER_SECONDS = 3.0
"""Seconds to wait for clients to stop writing."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Quiesced(HasWarnings):
    """The state that all members agreed on before the shutdown.

    ``hash`` is the KV hash at ``revision``, and ``compacted`` is the compaction revision. These fields are unset if the
    members were not compared.
    """

    hash: str = ""
    revision: int = 0
    compacted: int = 0
    warning_reasons: tuple[Reason, ...] = ()
    notes: tuple[str, ...] = ()


def runbook_lines(plan: Plan, _: None) -> tuple[Line, ...]:
    rule = join(["ip", "rule", "add", *machine.blocking_rule(port_of(plan.speaker.config.endpoint))])
    return (
        comment(
            "to block any remaining clients, add this routing rule on each host and keep it until etcd has "
            f"stopped: {rule}"
        ),
        line(
            *etcdctl_argv(plan.started),
            "endpoint",
            "status",
            "-w",
            "table",
            note="repeat until the applied index is the same on all members and stops changing",
        ),
        line(*etcdctl_argv(plan.started, slow=True), "endpoint", "hashkv"),
    )


def do(context: Context, _: None) -> Quiesced:
    """Quiesce and compare the members. Raises RequorumError if they differ, unless the shutdown is forced.

    If some members have already stopped, reuse the result of an earlier attempt.
    """
    running = [member for member in context.members if is_running(context, member)]
    if len(running) < len(context.members) and (earlier_result := STEP.result_in(context.journal)):
        return earlier_result
    if 2 * len(running) <= len(context.members):
        return add_warnings(
            Quiesced(),
            Reason(
                code="members-not-compared",
                text="the members' data was not compared, because too few members were running to form a quorum",
            ),
        )
    try:
        seconds = (context.deadline - time.monotonic()) / 3
        return call_with_timeout(lambda: _quiesce(context, parallel_map(context.client_of, running)), seconds)
    except (RequorumError, OSError) as err:
        if not context.plan.power.force or context.interrupted():
            with contextlib.suppress(RequorumError, OSError):
                parallel_map(lambda member: unblock_clients(context.host(member), member), running)
            raise
        return add_warnings(
            Quiesced(),
            Reason(code="members-not-compared", text=f"could not confirm that the members have the same data: {err}"),
        )


def _quiesce(context: Context, members: Sequence[Endpoint]) -> Quiesced:
    blocked = _block_clients(context, members)
    parallel_map(lambda member: prove.wait_healthy(member, context.down_reason, prove.SETTLE_SECONDS), members)
    responding = prove.queryable_members(members)
    _renew_leases(responding)
    quiet = power.poll(context, lambda: _is_quiet(responding, context.plan), WRITER_SECONDS, bool)
    if damaged := context.plan.power.bad_pages:
        text = f"the members' data was not compared, because that would crash {', '.join(damaged)}"
        return add_warnings(Quiesced(), Reason(code="members-not-compared", text=text))
    proof = prove.compare(members, try_latest=quiet)
    result = Quiesced(
        hash=proof.hash,
        revision=proof.revision,
        compacted=proof.compacted,
        notes=(f"blocked the clients that were still connected: {', '.join(blocked)}",) if blocked else (),
    )
    if quiet:
        return result
    text = "a client kept writing until etcd stopped; stop that client before the next shutdown"
    return add_warnings(result, Reason(code="client-still-writing", text=text))


def _block_clients(context: Context, members: Sequence[Endpoint]) -> list[str]:
    """Block remote access to the members' client ports, and return the addresses that were still connected.

    Clients outside the inventory, such as a CNI or another API server, could otherwise write while the members are
    being stopped.
    """
    ports = [
        (member.host, port_of(member.config.endpoint))
        for member in members
        if context.plan.member(member.name).deployment.supervised
    ]
    return sorted(
        {
            address
            for addresses in parallel_map(lambda port: machine.block_clients(*port), ports)
            for address in addresses
        }
    )


def _renew_leases(members: Sequence[Endpoint]) -> None:
    """Renew all leases by transferring leadership, because a new leader resets every TTL (lessor.Promote).

    Without the renewal, the API servers' leases would expire seconds after the servers stop, and each expiry would add
    an entry to the leader's WAL.
    """
    rows = parallel_map(prove.endpoint_status, members)
    leader = next((member for member, row in zip(members, rows, strict=True) if row.leader), None)
    follower = next((row for row in rows if not row.leader and not row.learner), None)
    with contextlib.suppress(RequorumError):
        if leader and follower and not prove.etcdctl_text(leader, "lease", "list").startswith(output.NO_LEASES):
            prove.etcdctl_text(leader, "move-leader", follower.id)


def _is_quiet(members: Sequence[Endpoint], plan: Plan) -> bool:
    first = parallel_map(prove.endpoint_status, members)
    time.sleep(QUIET_SECONDS)
    rows = (*first, prove.endpoint_status(members[0]))
    if plan.auth_enabled:  # each of our own logins adds an entry
        return len({row.revision for row in rows}) == 1
    return len({index for row in rows for index in (row.index, row.applied)}) == 1


STEP = StepType(
    kind="settle",
    description="blocks the remaining clients and waits until all members report the same raft index and data hash",
    runbook_lines=runbook_lines,
    do=do,
    result=Quiesced,
    repeat="always",
)
