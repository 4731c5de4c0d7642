"""Cause leader changes and membership changes in a running cluster before it is killed."""

import signal
import time
from collections.abc import Sequence
from pathlib import Path
from subprocess import Popen

from requorum.etcd import output
from requorum.polling import attempts
from requorum.rehearsal import cluster
from requorum.rehearsal.cluster import Member
from requorum.rehearsal.gateway import Gateway, RequestFailed

TIMEOUT_SECONDS = 30.0


def wait_for_leader(members: Sequence[Member]) -> int:
    """Wait for a leader and return its position in ``members``. Raises TimeoutError if none is elected in time."""
    for _ in attempts(TIMEOUT_SECONDS, 0.05):
        for position, member in enumerate(members):
            gateway = Gateway(member.client_url, timeout=1)
            try:
                status = gateway.call("/v3/maintenance/status", {})
            except RequestFailed:
                continue
            finally:
                gateway.close()
            if status.get("leader") and status["leader"] == status["header"]["member_id"]:
                return position
    raise TimeoutError("timed out waiting for a leader")


def restart_leader(members: Sequence[Member], running: "list[Popen[bytes]]", etcd_dir: Path) -> None:
    """Kill the leader, wait for a new one to be elected, then restart the killed member."""
    leader_position = wait_for_leader(members)
    cluster.kill_at_once([running[leader_position]])
    wait_for_leader([member for member in members if member is not members[leader_position]])
    (running[leader_position],) = cluster.start([members[leader_position]], etcd_dir)


def isolate_leader(members: Sequence[Member], running: "list[Popen[bytes]]", seconds: float = 0.4) -> int:
    """Isolate and kill the leader, and return its position in ``members``.

    The followers are paused for ``seconds``, so the leader appends entries that it cannot commit. Its WAL then ends
    with entries that conflict with those of the next leader.
    """
    leader_position = wait_for_leader(members)
    followers = [process for position, process in enumerate(running) if position != leader_position]
    for process in followers:
        process.send_signal(signal.SIGSTOP)
    time.sleep(seconds)
    cluster.kill_at_once([running[leader_position]])
    for process in followers:
        process.send_signal(signal.SIGCONT)
    wait_for_leader([member for position, member in enumerate(members) if position != leader_position])
    return leader_position


def add_member(members: Sequence[Member], new: Member, *, learner: bool = False) -> None:
    """Add a member to the cluster without starting it.

    The request is retried, because etcd rejects it until all members have been connected for 5 seconds.
    """
    for _ in attempts(TIMEOUT_SECONDS, 0.2):
        gateway = Gateway(members[0].client_url, timeout=TIMEOUT_SECONDS)
        try:
            gateway.call("/v3/cluster/member/add", {"peerURLs": [new.peer_url], "isLearner": learner})
        except RequestFailed as err:
            if output.UNHEALTHY_CLUSTER not in str(err):
                raise
            failure = err
        else:
            return
        finally:
            gateway.close()
    raise failure
