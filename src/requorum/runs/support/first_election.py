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

from requorum.base.errors import RequorumError
from requorum.etcd import new_cluster
from requorum.etcd.protowire import int_field
from requorum.etcd.raft import identity
from requorum.hosts.parallel import in_background
from requorum.hosts.system import net
from requorum.plans.model import PlanMember
from requorum.runs.state.own_restores import built_cluster_id
from requorum.runs.support.context import Context

_TIMEOUT_NOW = 14
_POLL_SECONDS = 0.1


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
        # A candidate whose requests for votes are lost would wait for a whole new timeout.
        for member in plan.started:
            while not _ask(context, sender, member, "/raft/probing"):
                if ended.wait(_POLL_SECONDS):
                    return
        candidate = next((member for member in plan.started if member.name != sender.name), sender)
        to, origin = (identity.member_id(member.config.peer_urls, plan.token) for member in (candidate, sender))
        # raftpb.Message {1 type, 2 to, 3 from, 4 term}
        message = int_field(1, _TIMEOUT_NOW) + int_field(2, to) + int_field(3, origin) + int_field(4, new_cluster.TERM)
        _ask(context, sender, candidate, "/raft", message)


def _ask(context: Context, sender: PlanMember, member: PlanMember, path: str, body: bytes = b"") -> bool:
    """Send a request to ``member`` from the host of ``sender``, with the peer certificate that etcd uses there."""
    peer = sender.config.peer
    tls = (peer.ca, peer.cert, peer.key) if peer else ("", "", "")
    headers = {
        "X-Etcd-Cluster-ID": f"{built_cluster_id(context.plan):x}",
        "X-Server-Version": f"{member.tools.minor}.0",
        "X-Min-Cluster-Version": "3.0.0",
    }
    return context.host(sender).call(net.ask_peer, member.config.peer_urls[0], path, tls, headers, body)
