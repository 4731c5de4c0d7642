"""Prevent a recovery from stopping a live cluster, by checking for a leader before locking, fencing or stopping.

The initial survey is not enough: it may have miscounted the voters, or the cluster may have regained quorum since. To
stop a live cluster, the operator must run ``requorum fence`` or confirm a restore.
"""

from collections.abc import Sequence
from functools import partial

from requorum.base.errors import Refused, RequorumError
from requorum.base.messages.hint import Hint
from requorum.base.messages.suggestion import suggest
from requorum.hosts import batching
from requorum.hosts.connection import Connection, LocalConnection
from requorum.hosts.parallel import parallel_map
from requorum.plans import gates
from requorum.plans.model import Plan, PlanMember
from requorum.runs.support.context import Context
from requorum.survey.evidence.member_state import State, state_from
from requorum.survey.evidence.model import Peer
from requorum.survey.member import health, liveness, status
from requorum.verdict.explain.text import describe_serving


class ClusterLive(Refused):
    """The run was refused because etcd is serving. Nothing was stopped."""

    default_code = "cluster-live"


def refuse_if_live(context: Context, members: Sequence[PlanMember], changed: str = "") -> None:
    """Raise Refused if any of ``members`` reports a leader, or if a quorum of them cannot be queried.

    ``changed`` describes what the run may already have stopped, if anything. The check is skipped once the run has
    moved data or started a member. It is also skipped for replacements, shutdowns and startups, which work on a live
    cluster.
    """
    if context.plan.kind == "replace member" or context.plan.switches or context.data_moved or not members:
        return
    if context.plan.stops_live_cluster:  # the operator has confirmed this
        return
    # A thread would end the pipeline of a step that asks about its own member.
    ask = partial(_state_of, context)
    states = [ask(members[0])] if len(members) == 1 else parallel_map(ask, members)
    alive = [member.name for member, state in zip(members, states, strict=True) if state == "serving"]
    unasked = [member.name for member, state in zip(members, states, strict=True) if state == "not examined"]
    # The plan of a restore has warned of such members.
    if (
        not alive
        and not context.plan.restore
        and 2 * len(unasked) > len(context.plan.members) + len(context.plan.powered_off)
    ):
        raise (Refused if changed else ClusterLive)(
            f"the cluster may be serving: etcd is running on {', '.join(unasked)}, but cannot be queried",
            code="members-not-examined",
            changed=changed or "nothing was stopped or changed",
            hint=gates.NOT_EXAMINED_HINT,
        )
    if alive:
        has_changes = bool(changed)
        rollback_hint = (
            Hint(" (run ", suggest("rollback", context.plan.run), " to undo the changes made so far)")
            if has_changes
            else ""
        )
        raise (Refused if has_changes else ClusterLive)(
            f"{describe_serving(alive)}; refusing to stop a live cluster for a recovery",
            code="cluster-live",
            changed=changed or "nothing was stopped or changed",
            hint=Hint(
                "run ",
                suggest("check"),
                " to inspect the live cluster. To abandon its current state and recover anyway, stop the cluster with ",
                suggest("fence").when("to abandon the live cluster"),
                ", then make a new plan",
                rollback_hint,
            ),
        )


def responding_url(context: Context, members: Sequence[PlanMember]) -> str:
    """Return a client or peer URL of ``members`` that accepts connections, or an empty string.

    This is meant for members whose hosts are unavailable. Each URL is probed from the other members' hosts, or from
    this machine if none of them is available.
    """
    unavailable = {*context.journal.absent, *context.journal.left_out, *(member.host for member in members)}
    others = [context.host(member) for member in context.plan.members if member.host not in unavailable]
    urls = [url for member in members for url in (member.config.endpoint, *member.config.peer_urls)]
    probes = [(host, url) for url in urls for host in (others or [LocalConnection()])]
    results = _probe_urls(probes)
    return next((url for (_, url), responded in zip(probes, results, strict=True) if responded), "")


def refuse_if_responding(plan: Plan, peers: Sequence[Peer], hosts: Sequence[Connection]) -> None:
    """Check that a lost member is really down before the plan removes it.

    Raises Refused if any of ``hosts`` can still reach the member's peer URL.
    """
    urls = {url for peer in peers if plan.lost and peer.id == plan.replaces for url in peer.peer_urls}
    probes = [(host, url) for url in sorted(urls) for host in hosts]
    for (host, url), responded in zip(probes, _probe_urls(probes), strict=True):
        if responded:
            raise Refused(
                f"refusing to remove {plan.lost}: its peer URL {url} is still reachable from {host.name}",
                code="member-running",
                changed="no member was removed",
                hint="check the member name; to remove this member anyway, stop its etcd first",
            )


def _probe_urls(probes: Sequence[tuple[Connection, str]]) -> list[bool]:
    """For each (host, URL) pair, return whether the URL responds when probed from that host.

    Raises RequorumError if a URL could not be probed from any host, because the member at that URL may still be
    running.
    """
    probed: set[str] = set()
    failures: dict[str, str] = {}

    def probe(host: Connection, url: str) -> bool:
        try:
            responded = status.is_listening(host, url)
        except (RequorumError, OSError) as err:
            failures[url] = str(err)
            return False
        probed.add(url)
        return responded

    results = parallel_map(lambda pair: probe(*pair), probes)
    if url := min(failures.keys() - probed, default=""):
        raise RequorumError(f"cannot determine whether {url} is responding: {failures[url]}", hint="rerun the command")
    return results


def _state_of(context: Context, member: PlanMember) -> State | None:
    """Return a member's state now, or None if its host fails. The step itself reports that."""
    host, config = context.host(member), member.config

    def probe() -> State | None:
        if health.check(host, config, lambda: context.binaries_of(member)).serving:
            return "serving"
        return None if status.is_listening(host, config.endpoint) else "down"

    try:
        if state := batching.pipelined(host, probe):
            return state
        _, live = liveness.examine(host, config, context.binaries_of(member), liveness.read_process(host, config))
    except RequorumError:
        return None
    return state_from(member.name, live).state
