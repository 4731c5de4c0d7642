"""Start the first election of a rebuilt cluster as soon as its members are up, without changing any setting.

etcd waits for a random part of its election timeout, and for a whole one more if a member has only one peer
(adjustTicks in etcdserver/server.go). A shorter timeout would stay in force until etcd's next restart. So one member is
sent raft's MsgTimeoutNow instead, with which a leader makes its successor campaign. That is safe:

- The election is an ordinary one, and all members have the same WAL, so any may win.
- The message is of the restored term, which has no leader. A member that has seen an election ignores it.
- The request names the new cluster's ID, so any other etcd rejects it.

After any failure, the election timeout does the job.
"""

import contextlib
import threading
from collections.abc import Iterator
from functools import partial

from requorum.base.errors import RequorumError
from requorum.etcd import new_cluster
from requorum.etcd.protowire import int_field
from requorum.etcd.raft import identity
from requorum.hosts import batching
from requorum.hosts.parallel import in_background
from requorum.hosts.system import net, waiting
from requorum.plans.model import PlanMember
from requorum.runs.state.own_restores import built_cluster_id
from requorum.runs.support.context import Context

_TIMEOUT_NOW = 14
_TURN_SECONDS = 0.5


@contextlib.contextmanager
def hastened(context: Context) -> Iterator[None]:
    """Call the election while the block waits for the members, if the run is a rebuild."""
    ended = threading.Event()
    with in_background(lambda: _call_election(context, ended)):
        try:
            yield
        finally:
            ended.set()


def _call_election(context: Context, ended: threading.Event) -> None:
    plan = context.plan
    if plan.kind != "rebuild":  # members that start on their own data are in unknown terms
        return
    with contextlib.suppress(RequorumError, OSError):
        sender = next((member for member in plan.started if context.host(member).has_python), None)
        if sender is None:
            return
        while not batching.pipelined(context.host(sender), partial(_call_if_all_listen, context, sender)):
            if ended.is_set():
                return


def _call_if_all_listen(context: Context, sender: PlanMember) -> bool:
    """Call the election, unless a member does not listen. A candidate whose votes are lost would wait a whole timeout."""
    host, plan, peer = context.host(sender), context.plan, sender.config.peer
    tls = (peer.ca, peer.cert, peer.key) if peer else ("", "", "")
    for member in plan.started:
        url, headers = member.config.peer_urls[0], _headers(context, member)
        if not batching.expect(True, host, waiting.wait_for_peer, url, "/raft/probing", tls, headers, _TURN_SECONDS):
            return False
    candidate = next((member for member in plan.started if member.name != sender.name), sender)
    to, origin = (identity.member_id(member.config.peer_urls, plan.token) for member in (candidate, sender))
    # raftpb.Message {1 type, 2 to, 3 from, 4 term}
    message = int_field(1, _TIMEOUT_NOW) + int_field(2, to) + int_field(3, origin) + int_field(4, new_cluster.TERM)
    host.call(net.ask_peer, candidate.config.peer_urls[0], "/raft", tls, _headers(context, candidate), message)
    return True


def _headers(context: Context, member: PlanMember) -> dict[str, str]:
    return {
        "X-Etcd-Cluster-ID": f"{built_cluster_id(context.plan):x}",
        "X-Server-Version": f"{member.tools.minor}.0",
        "X-Min-Cluster-Version": "3.0.0",
    }
